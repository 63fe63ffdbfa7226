"""Shows a progress bar on stderr if that is a terminal, and nothing otherwise."""

import math
import sys
import threading
import time

import click

from lockd.cli.output import terminal
from lockd.cli.output.text import duration, shortened

TICK_S = 1.0
BAR = 20  # columns
LINE = 80  # columns, if the terminal does not tell its width
_CLEAR = "\r\x1b[K"


class Progress:
    """A context manager that keeps a progress bar on stderr, below the lines that `print_line()` writes to stdout."""

    def __init__(self, size: int = BAR) -> None:
        """Creates a bar that is `size` columns wide. A narrow one leaves more room for the text."""
        self._size = size
        self._is_shown = terminal.is_terminal(sys.stderr)
        self._began = time.monotonic()
        self._text, self._done, self._total = "", 0, 0
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._tick, name="lockd-progress", daemon=True)

    def print_line(self, line: str) -> None:
        """Prints a line on stdout, above the progress bar."""
        with self._lock:
            self._clear()
            click.echo(line)
            self._draw()

    def set(self, text: str, done: int, total: int) -> None:
        """Updates the progress bar. `text` describes the current activity."""
        with self._lock:
            self._text, self._done, self._total = text, done, total
            self._clear()
            self._draw()

    def __enter__(self) -> Progress:
        if self._is_shown:
            self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopped.set()
        with self._lock:
            self._clear()
            self._is_shown = False

    def _tick(self) -> None:
        while not self._stopped.wait(TICK_S):
            with self._lock:
                self._clear()
                self._draw()

    def _clear(self) -> None:
        if self._is_shown:
            click.echo(_CLEAR, nl=False, err=True)

    def _draw(self) -> None:
        if self._is_shown and self._text:
            width = terminal.width(sys.stderr)
            line = LINE if width == math.inf else int(width)
            text = bar(self._text, self._done, self._total, time.monotonic() - self._began, self._size, line)
            click.echo(text, nl=False, err=True)


def bar(text: str, done: int, total: int, seconds: float, size: int, line: int) -> str:
    """Formats a progress bar, such as `[======>             ] 1 of 3, 45s: copy`, to fit into `line` columns."""
    filled = size * done // total if total else 0
    head = "" if filled >= size else ">"
    count = f"{done} of {total}, " if total else ""
    head = f"[{'=' * filled}{head}{' ' * (size - filled - len(head))}] {count}{duration(seconds)}: "
    room = line - 2  # A line that wraps cannot be erased.
    return (head + shortened(text, room - len(head))) if len(head) < room else shortened(text, max(room, 1))
