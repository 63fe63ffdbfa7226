"""Lets a decorated function find its own lock."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, cast

from lockd_client._runtime.decorated import innermost_lock, working_under
from lockd_client.errors import NotOwned

if TYPE_CHECKING:
    from lockd_client.aio_locks import AsyncLock
    from lockd_client.locks import Lock

_current: "ContextVar[Lock | AsyncLock]" = ContextVar("lockd_client.current_run")


def current_lock() -> "Lock | AsyncLock":
    """Return the lock object of the innermost decorated function, so that it can check the lock and fence its writes.

    This works under `synchronized()`, `run_once()` and Django's `atomic_lock()`, and in the asyncio tasks and
    `run_in_thread()` calls that the function starts. Pass the object to any other thread yourself.

    Raises:
        NotOwned: The calling thread or task is not inside such a function.
    """
    lock = innermost_lock()
    if lock is None:
        raise NotOwned(
            "current_lock() works only inside a function that synchronized(), run_once() or atomic_lock() decorates. "
            "In a block, write `with ... as lock`."
        )
    return cast("Lock | AsyncLock", lock)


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
    """Makes `current_run()` and `current_lock()` return this lock inside the block."""
    previous = _current.set(lock)
    try:
        with working_under(lock):
            yield
    finally:
        _current.reset(previous)
