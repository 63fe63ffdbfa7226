"""Detects terminals, and writes messages, prompts and wrapped text to them.

Writing to stderr never raises here, even if stderr is closed or full, or is a terminal that has been hung up.
"""

import json
import math
import os
import signal
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import fields
from functools import cache
from typing import TextIO

import click

from lockd.cli import exits
from lockd.cli.output.text import aligned, wrapped

_TTY_OUTPUT_SIGNALS = {signal.SIGTTOU}
"""Unless it is blocked, this signal stops a background process that writes to a terminal with `stty tostop`."""


def is_terminal(stream: TextIO | None) -> bool:
    """Returns whether a stream is open and is a terminal."""
    return stream is not None and not stream.closed and stream.isatty()


def width(stream: TextIO | None = None) -> float:
    """Returns the width of the terminal on a stream, by default stdout.

    For a pipe or a file the width is infinite, so that nothing is shortened or wrapped.
    """
    stream = stream or sys.stdout
    if not is_terminal(stream):
        return math.inf
    with suppress(ValueError):
        if columns := int(os.environ.get("COLUMNS", "")):
            return columns
    with suppress(OSError):
        return os.get_terminal_size(stream.fileno()).columns or math.inf
    return math.inf


def print_wrapped(*lines: str, err: bool = False) -> None:
    """Prints lines of prose on stdout, or with `err` on stderr. On a terminal, long lines are broken between words."""
    limit = width(sys.stderr if err else sys.stdout)
    click.echo("\n".join(part for line in lines for part in wrapped(line, limit)), err=err)


def print_table(headings: Sequence[str], rows: Iterable[Sequence[str]], **columns: Sequence[str]) -> None:
    """Prints a table on stdout, fitted to the terminal. `columns` takes the keyword arguments of `aligned()`."""
    click.echo("\n".join(aligned(headings, list(rows), width(), **columns)))


def as_json(content: object) -> str:
    """Serialises a value as one line of ASCII JSON, so that a lock name cannot send control codes to a terminal."""
    return json.dumps(content, default=_members)


def _members(value: object) -> dict[str, object]:
    """Returns the fields of a dataclass. Unlike `asdict()`, it does not copy their values."""
    kind: type = type(value)
    return {name: getattr(value, name) for name in _field_names(kind)}


@cache
def _field_names(kind: type) -> list[str]:
    return [field.name for field in fields(kind)]


def print_json(content: object) -> None:
    """Prints a value, which may contain dataclasses, as one line of JSON."""
    click.echo(as_json(content))


def print_stderr(text: str) -> None:
    """Prints a message on stderr, wrapped if that is a terminal. A failure to write is ignored."""
    write_stderr(lambda: print_wrapped(*text.split("\n"), err=True))


def write_stderr(show: Callable[[], object]) -> None:
    """Calls `show`, which writes to stderr. A failure is ignored, because the exit code still reports the outcome."""
    if sys.stderr is None:  # stderr is closed, and click would print some errors on stdout instead.
        return
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _TTY_OUTPUT_SIGNALS)
    try:
        show()
    except OSError:
        discard_output(sys.stderr)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def discard_output(stream: TextIO | None) -> None:
    """Redirects a stream that can no longer be written to /dev/null.

    Otherwise the interpreter would try to flush its buffer at exit, fail, and change the exit code to 120.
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
