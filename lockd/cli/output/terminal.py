"""What stands at the other end of stdout and stderr: a terminal, where people read, or a program."""

import math
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

import click

from lockd.cli import exits
from lockd.cli.output.text import wrapped

_STOPS_WRITERS = {signal.SIGTTOU}  # in the background of a terminal with `stty tostop`, unless it is blocked


def is_terminal(stream: TextIO | None) -> bool:
    """False where it was closed, too."""
    return stream is not None and not stream.closed and stream.isatty()


def width() -> float:
    """Of the lines on stdout. Infinite where a program reads them: it gets every text whole."""
    if not is_terminal(sys.stdout):
        return math.inf
    try:
        return int(os.environ.get("COLUMNS", "")) or _asked()
    except ValueError:
        return _asked()


def print_wrapped(*lines: str) -> None:
    """Prints lines of prose on stdout. On a terminal, long lines are broken between words."""
    for line in lines:
        click.echo("\n".join(wrapped(line, width())))


def _asked() -> float:
    """What the terminal says of itself; 0 where it does not know."""
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or math.inf
    except OSError:
        return math.inf


def say(text: str) -> None:
    tell(lambda: click.echo(text, err=True))


def stamp() -> str:
    """The date and the time of day, for what may stand in a log."""
    return time.strftime("%Y-%m-%d %H:%M:%S")


def clock(later: float = 0.0) -> str:
    """The time of day, in so many seconds."""
    return time.strftime("%H:%M:%S", time.localtime(time.time() + later))


def tell(show: Callable[[], object]) -> None:
    """show: writes to stderr. Where nobody can be told any more, the exit code says it all the same."""
    if sys.stderr is None:  # it was closed; click would show some errors on stdout then
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _STOPS_WRITERS)
    try:
        show()
    except OSError:
        give_up(sys.stderr)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def give_up(stream: TextIO | None) -> None:
    """What is left in its buffer cannot be written: the interpreter must not try, or it ends with 120. None: it was
    closed.
    """
    if stream is not None:
        with suppress(OSError):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def confirm(question: str) -> None:
    """Asks a yes-or-no question, and exits unless the user agrees. Without a terminal, it exits with a usage error."""
    if not is_terminal(sys.stdin):
        exits.fail("cannot ask for confirmation without a terminal; pass --yes", exits.USAGE)
    if not click.confirm(question, err=True):
        exits.fail("nothing was changed", exits.ANSWER_IS_NO)
