"""Prints the messages of `lockd run` while it holds its lock, without ever waiting for the reader of stderr."""

import threading

from lockd.cli.output.terminal import print_stderr


class Messages:
    """Prints messages in order from other threads, so that a full pipe or a paused terminal blocks only those."""

    def __init__(self) -> None:
        self._last: threading.Thread | None = None
        self._unprinted: list[str] = []

    def say(self, text: str) -> None:
        thread = threading.Thread(target=_print_after, args=(self._last, text), name="lockd-message", daemon=True)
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
        _print_after(self._last, "\n".join(self._unprinted))


def _print_after(earlier: threading.Thread | None, text: str) -> None:
    if earlier:
        earlier.join()
    if text:
        print_stderr(text)
