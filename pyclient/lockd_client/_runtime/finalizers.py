"""Supports finalizers, which the garbage collector runs in whichever thread triggers a collection.

A finalizer must not wait for a response in a thread that responses or renewals depend on, so those threads are marked.
"""

import weakref
from collections.abc import Callable

from lockd_client._runtime import greenlets

_essential: weakref.WeakSet[object] = weakref.WeakSet()


class Finalizer:
    """Calls a function when the object that owns it, and every shallow copy of that object, is garbage-collected.

    Unlike `weakref.finalize()`, it does not keep its owner alive if the function refers to the owner, as it can through
    a callback of the application.
    """

    __slots__ = ("_function",)

    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function

    def __del__(self) -> None:
        self._function()


def mark_essential_thread() -> None:
    """Records that the calling thread must never wait for a response."""
    _essential.add(greenlets.threads().current_thread())


def in_essential_thread() -> bool:
    """Returns whether the calling thread must never wait for a response."""
    return greenlets.threads().current_thread() in _essential
