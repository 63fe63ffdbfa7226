"""Lets a function that `run_once()` decorates find its own lock."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from lockd_client.errors import NotOwned

if TYPE_CHECKING:
    from lockd_client.aio_locks import AsyncLock
    from lockd_client.locks import Lock

_current: "ContextVar[Lock | AsyncLock]" = ContextVar("lockd_client.current_run")


def current_run() -> "Lock | AsyncLock":
    """Return the lock object of the innermost `run_once()` call, which has its `attempt`, `key` and `token`.

    Raises:
        NotOwned: The calling thread or task is not inside such a call.
    """
    try:
        return _current.get()
    except LookupError:
        raise NotOwned("current_run() works only inside a function that run_once() decorates.") from None


@contextmanager
def running_under(lock: "Lock | AsyncLock") -> Iterator[None]:
    """Makes `current_run()` return this lock inside the block."""
    previous = _current.set(lock)
    try:
        yield
    finally:
        _current.reset(previous)
