"""Defines the exit codes of `lockd`, and the exception that ends a command with one of them."""

import signal
from typing import NoReturn

import click

ANSWER_IS_NO = 1
USAGE = 64
DATA = 65
UNAVAILABLE = 69
SOFTWARE = 70
IO = 74
TEMPFAIL = 75
NOPERM = 77
CONFIG = 78
INTERRUPTED = 130

MEANINGS = {
    0: "success",
    ANSWER_IS_NO: "negative result, such as a held lock, a wrong token or a wait timeout",
    USAGE: "usage error",
    DATA: "invalid value, or the requested events are no longer kept",
    UNAVAILABLE: "no node answered, there is no leader, or a limit was reached",
    SOFTWARE: "the call failed on the node",
    IO: "a file or the output could not be read or written",
    TEMPFAIL: "the outcome is unknown; check before you retry",
    NOPERM: "not authenticated, or permission denied",
    CONFIG: "invalid configuration",
    INTERRUPTED: "interrupted",
}
"""The meaning of each exit code, as `lockd help` and docs/reference/cli.md show it."""


class Failure(click.ClickException):
    """Ends the command with a message on stderr and this exit code."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.code = exit_code


def die_of_sigint() -> NoReturn:
    """Ends this process as SIGINT would, which is how a calling shell tells that it should stop too."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    signal.raise_signal(signal.SIGINT)
    raise SystemExit(INTERRUPTED)  # The first process of a container ignores its own signal.


def fail(message: str, exit_code: int) -> NoReturn:
    raise Failure(message, exit_code)
