"""Marks the threads in which a call must not wait for a response, because responses or renewals depend on them.

Only a finalizer can make such a call. The garbage collector runs finalizers in whichever thread triggers a collection.
"""

import weakref

from lockd_client._runtime import greenlets

_essential: weakref.WeakSet[object] = weakref.WeakSet()


def mark_essential_thread() -> None:
    """Records that the calling thread must never wait for a response."""
    _essential.add(greenlets.threads().current_thread())


def in_essential_thread() -> bool:
    """Returns whether the calling thread must never wait for a response."""
    return greenlets.threads().current_thread() in _essential
