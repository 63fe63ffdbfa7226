"""Provides the option and the messages of the commands that tell a holder to stop."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from lockd.cli.output.hints import with_options
from lockd.cli.output.locks import describe_owner
from lockd.cli.output.terminal import print_stderr
from lockd.cli.output.text import duration
from lockd.escape import escaped
from lockd.wording import time_of_day

if TYPE_CHECKING:
    from lockd_client import CancelAnswer, Holder, UnlockAnswer

STOP_WAIT_MIN_S = 10.0
"""The cluster gives a holder this long to confirm that it has stopped, even if its lease ends sooner."""
NOTE_AFTER_S = 0.5
"""A shorter wait for a holder prints nothing."""
_REDIS_METADATA = ({"redis"}, {"redis-base64"})
"""The metadata keys of a hold that was taken through the Redis port, whose modules are slow to import."""

wait_option = click.option(
    "--wait-for-expiry/--now",
    "waits",
    default=True,
    help="Wait until a holder that is still working has stopped or its lease has ended, which is the default. With "
    "--now, its work may overlap the next holder's.",
)


@contextmanager
def noting_wait(hold: Holder) -> Iterator[None]:
    """Says what the block is waiting for, unless the holder stops promptly."""
    timer = threading.Timer(NOTE_AFTER_S, print_stderr, [_describe_wait(hold)])
    timer.start()
    logging.getLogger("lockd_client").addFilter(_is_news)
    try:
        yield
    finally:
        logging.getLogger("lockd_client").removeFilter(_is_news)
        timer.cancel()
        timer.join()


def _is_news(record: logging.LogRecord) -> bool:
    """Returns false for the client's own warning about the wait for a holder, which gives advice for Python."""
    from lockd_client._runtime.background_log import SLOW_STOP, reason_of

    return reason_of(record) != SLOW_STOP


def _describe_wait(hold: Holder) -> str:
    """Says what ends the wait for a holder that is told to stop, and how to skip that wait."""
    owner, left = describe_owner(hold.owner), max(STOP_WAIT_MIN_S, hold.lease_remaining)
    until, confirming = f"until {time_of_day(left)}, in {duration(left)}", f"{owner} to confirm that it has stopped"
    if not hold.ttl:
        wait = f"{confirming}. It has no lease, so there is no time limit"
    elif set(hold.metadata) in _REDIS_METADATA:
        wait = f"the TTL of {owner} to end: {until}. A release by a Redis client does not end this wait"
    else:
        wait = f"{confirming}, or else for its lease to end: {until}"
    return f"Waiting for {wait}.\nIf you know that it is dead, press Ctrl-C and run:\n{with_options('--now')}"


def describe_stop(name: str, answer: UnlockAnswer | CancelAnswer) -> str:
    """Says whether a holder that was working under a broken lock has stopped."""
    if answer.confirmed:
        return f"The holder of {escaped(name)} confirmed that it has stopped."
    lease = "" if answer.may_run_for else ", although its lease has ended"
    return f"The holder of {escaped(name)} did not confirm that it has stopped. It may still be working{lease}."
