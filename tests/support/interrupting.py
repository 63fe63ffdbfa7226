"""Interrupts a package's code at a chosen line, with a signal (SIGUSR1) whose handler raises as Ctrl-C's does."""

import contextlib
import signal
import sys
import traceback
from collections.abc import Iterator
from contextlib import AbstractContextManager
from itertools import cycle, takewhile
from types import FrameType
from typing import Any

import pytest

from lockd_client._runtime.signals import defer_signals

NUMBER = signal.SIGUSR1

STRIDES = [15, pytest.param(1, marks=pytest.mark.long("interrupts every line"))]
"""The values of `Tracing`'s stride for the gate, and for the full run."""


class Interrupted(BaseException):
    """Stands in for KeyboardInterrupt, which would stop pytest."""


@contextlib.contextmanager
def handling() -> Iterator[list[int]]:
    """Installs a handler that raises Interrupted, and yields the list of the signals that it has received."""
    came: list[int] = []

    def handler(number: int, frame: FrameType | None) -> None:
        came.append(number)
        raise Interrupted

    before = signal.signal(NUMBER, handler)
    try:
        yield came
    finally:
        signal.signal(NUMBER, before)


def interrupt() -> None:
    signal.raise_signal(NUMBER)


class Tracing:
    """Interrupts the current thread when it reaches its `line`-th line of code in the files under the folder
    `package`.

    While the client defers signals, only one line in `stride` counts, since all lead to the same later interrupt.
    """

    def __init__(self, package: str, line: int, stride: int = 1) -> None:
        self._package, self._left = package, line
        self._counts_deferred = cycle([True] + [False] * (stride - 1))
        self.where: list[str] = []
        """The names of the functions on the stack at the time of the interrupt, innermost first."""

    def __enter__(self) -> Tracing:
        self._previous = sys.gettrace()  # This is coverage's tracer under `make coverage`.
        sys.settrace(self._trace)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(self._previous)

    def _trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        if self._left <= 0 or not frame.f_code.co_filename.startswith(self._package):
            return None
        if event == "line" and (not defer_signals._depth or next(self._counts_deferred)):
            self._left -= 1
            if self._left == 0:
                self.where = [each.f_code.co_name for each, _ in traceback.walk_stack(frame)]
                interrupt()
        return self._trace

    @property
    def was_before_the_release(self) -> bool:
        """Whether the interrupt came at the start of `__exit__`, before that could defer signals.

        Python may run a handler there, and no library can prevent it.
        """
        inside = list(takewhile(lambda name: name != "__exit__", self.where))
        return len(inside) < len(self.where) and inside[1:] in ([], ["__enter__"])


def interrupted_at(package: str, line: int, lock: AbstractContextManager[object], stride: int = 1) -> Tracing:
    """Acquires and releases the lock with an interrupt at the given line, and returns where the interrupt came."""
    tracing = Tracing(package, line, stride)
    with contextlib.suppress(Interrupted), tracing, lock:
        pass
    return tracing
