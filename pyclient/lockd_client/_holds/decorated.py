"""Tracks the lock of the decorated function that the caller is in."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol


class _HasToken(Protocol):
    @property
    def token(self) -> int: ...


_innermost: ContextVar[_HasToken | None] = ContextVar("lockd_client.current_lock", default=None)


def innermost_lock() -> object:
    """Returns the lock object of the innermost decorated function around the caller, or None."""
    return _innermost.get()


def is_in_decorated_call() -> bool:
    """Returns whether the caller works for a decorated function that has not released its lock yet."""
    lock = _innermost.get()
    return lock is not None and lock.token != 0


@contextmanager
def working_under(lock: _HasToken) -> Iterator[None]:
    """Makes this the innermost lock inside the block."""
    previous = _innermost.set(lock)
    try:
        yield
    finally:
        _innermost.reset(previous)
