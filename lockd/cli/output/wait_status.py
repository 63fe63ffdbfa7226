"""Shows a user who waits for a lock at a terminal who holds it, and their position in the queue."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from lockd.cli.output.locks import delay_remaining, describe_owner, describe_usage, is_free, is_freeze
from lockd.cli.output.terminal import print_stderr
from lockd.cli.output.text import counted, duration
from lockd.cli.wants import Want
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient, LockInfo

FIRST_POLL_S = 0.3
"""The delay before the first status line. A shorter wait prints nothing."""
POLL_S = 2.0
HOLDERS_SHOWN = 2
SCANNED_MAX = 1000
"""A poll examines this many holds beneath a tree, so the status line gives no number for those."""


@contextmanager
def showing_wait_status(client: LockdClient, wants: Sequence[Want], agent: str | None = None) -> Iterator[None]:
    """Prints the status of the wait on stderr while the block waits for locks, and whenever it changes.

    If the request's `agent` is given, the status includes its position in the queue.
    """
    done = threading.Event()

    def report() -> None:
        last, pause = None, FIRST_POLL_S
        while not done.wait(pause):
            now, line = _poll(client, agent, wants)
            if now != last and not done.is_set():
                print_stderr(line)
            last, pause = now, POLL_S

    threading.Thread(target=report, name="lockd-queue", daemon=True).start()
    try:
        yield
    finally:
        done.set()


def _poll(client: LockdClient, agent: str | None, wants: Sequence[Want]) -> tuple[object, str]:
    """Returns a value that differs whenever a new status line is due, and that line."""
    from lockd_client import LockdError

    try:
        infos = [want.fetch(client, scanned=SCANNED_MAX) for want in wants]
    except LockdError as error:
        return type(error), f"still waiting, but the cluster is not responding: {escaped(error.last_error)}"
    blocked = [info for info in infos if not is_free(info)]
    info = next((each for each in blocked if each.holders), blocked[0] if blocked else infos[0])
    position = next((each.position for each in info.waiters if each.agent == agent), None)
    if position is None:  # Our request is not among the waiters that the node returned.
        return _state(info, None), _line(info)
    ahead = f"{position} ahead of you" if position else "you are next"
    return _state(info, position), f"{_line(info)}; {ahead}"


class WaitReporter:
    """Prints a status line for `lockd wait` whenever the lock's holders or its number of waiters change."""

    def __init__(self) -> None:
        self._last: object = None

    def report(self, info: LockInfo) -> None:
        now = _state(info, info.waiters_count)
        if now != self._last and not is_free(info):
            waiters = f"; {counted(info.waiters_count, 'waiter')}" if info.waiters_count else ""
            print_stderr(_line(info) + waiters)
        self._last = now


def _state(info: LockInfo, position: int | None) -> object:
    """Returns the parts of a lock's state whose change is worth a new status line."""
    return info.name, [holder.token for holder in info.holders], position


def _line(info: LockInfo) -> str:
    name = escaped(info.name)
    if info.slots_held:
        return f"waiting for {name}, which has {describe_usage(info)}"
    if info.holders:
        more = info.holders_count - HOLDERS_SHOWN
        shown = [_holder(each, info.name) for each in info.holders[:HOLDERS_SHOWN]]
        number = "" if any(each.name != info.name for each in info.holders) else f"{more} "
        held = ", ".join(shown) + (f", and {number}more" if more > 0 else "")
        return f"waiting for {name}, which is {'frozen' if is_freeze(info.holders[0]) else 'held'} by {held}"
    if info.delayed_until_ms:
        return f"waiting for {name}, which is blocked by a lock delay for another {duration(delay_remaining(info))}"
    return f"waiting for {name}"


def _holder(holder: Holder, name: str) -> str:
    """Describes a holder that blocks the lock `name`, possibly through a tree lock or a name beneath it."""
    held = holder.tree or holder.name
    through = f" through {escaped(held)}" if held != name else ""
    why = f" ({escaped(holder.reason)})" if holder.reason else ""
    return f"{describe_owner(holder.owner)}{through} for {duration(holder.age)}{why}"
