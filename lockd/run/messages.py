"""Prints the messages of `lockd run` while it holds its lock, without ever waiting for the reader of stderr."""

import threading
from collections.abc import Callable
from typing import NamedTuple


class Console(NamedTuple):
    """Provides the output of the program that has started a run."""

    print: Callable[[str], None]
    """Prints a message on stderr. It may block, but never raises."""
    is_terminal: bool
    suggest: Callable[..., str]
    """Returns the command line for a lockd command, a lock name and options, with the run's connection options."""


class Messages:
    """Prints messages in order from other threads, so that a full pipe or a paused terminal blocks only those."""

    def __init__(self, console: Console) -> None:
        self.console = console
        self._last: threading.Thread | None = None
        self._unprinted: list[str] = []

    def say(self, text: str) -> None:
        thread = threading.Thread(target=self._print_after, args=(self._last, text), name="lockd-message", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # The command has used up the limit on processes.
            self._unprinted.append(text)
        else:
            self._last = thread

    def wait(self, seconds: float) -> None:
        """Waits at most this long for the messages so far to be printed."""
        if self._last:
            self._last.join(seconds)

    def close(self) -> None:
        """Prints all remaining messages, however long that takes."""
        self._print_after(self._last, "\n".join(self._unprinted))

    def _print_after(self, earlier: threading.Thread | None, text: str) -> None:
        if earlier:
            earlier.join()
        if text:
            self.console.print(text)
