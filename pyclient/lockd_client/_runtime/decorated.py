"""Tracks the lock of the decorated function that the caller is in."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_innermost: ContextVar[object] = ContextVar("lockd_client.current_lock", default=None)


def innermost_lock() -> object:
    """Returns the lock object of the innermost decorated function around the caller, or None."""
    return _innermost.get()


def is_in_decorated_call() -> bool:
    """Returns whether the caller works for a decorated function that has not released its lock yet."""
    lock = _innermost.get()
    return lock is not None and getattr(lock, "token", None) != 0  # A subclass may wrap its lock objects.


@contextmanager
def working_under(lock: object) -> Iterator[None]:
    """Makes this the innermost lock inside the block."""
    previous = _innermost.set(lock)
    try:
        yield
    finally:
        _innermost.reset(previous)
