"""Interrupts the database statements that a thread is waiting for, when its job is cancelled or its time is up.

Every connection that is opened inside `with interrupting(...)` is covered, so no step has to arrange this for itself.
"""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field

POLL_S = 0.5


@dataclass(frozen=True, slots=True)
class Scope:
    """The condition of one `interrupting` block, and a function that interrupts each of its connections."""

    should_stop: Callable[[], bool]
    interrupts: dict[object, Callable[[], None]] = field(default_factory=dict)


current_scope: ContextVar[Scope | None] = ContextVar("interruption", default=None)


@contextmanager
def interrupting(should_stop: Callable[[], bool]) -> Iterator[None]:
    """Interrupts long statements while `should_stop()`, or the condition of an enclosing block, is true.

    Another thread calls `should_stop`. An interrupted statement usually fails, but may return a wrong result instead,
    so the caller must check the condition again before it relies on any.
    """
    outer = current_scope.get()
    scope = Scope(lambda: should_stop() or (outer is not None and outer.should_stop()))
    ended = threading.Event()

    def watch() -> None:
        while not ended.wait(POLL_S):
            if scope.should_stop():
                for interrupt in reversed(scope.interrupts.copy().values()):  # The newest one is most likely busy.
                    interrupt()

    threading.Thread(target=watch, name="interruption", daemon=True).start()
    previous = current_scope.set(scope)
    try:
        yield
    finally:
        current_scope.reset(previous)
        ended.set()


def shut_down(connection: socket.socket) -> None:
    """Makes another thread's read from this socket fail. It does nothing if the socket is closed."""
    with suppress(OSError):
        socket.socket.shutdown(connection, socket.SHUT_RDWR)  # SSLSocket's own method is not thread-safe.
