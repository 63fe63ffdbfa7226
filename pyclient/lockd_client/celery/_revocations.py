"""Notices revocations as they happen. Celery's own signal comes only when a worker is about to start the task."""

import weakref
from functools import wraps
from typing import Any

from celery import signals
from celery.app.control import Control
from celery.utils.collections import LimitedSet
from celery.utils.functional import maybe_list

REMEMBERED = 10_000

_revoked = LimitedSet(maxlen=REMEMBERED)
"""The IDs of the latest tasks that this process has revoked."""
_received: weakref.WeakSet[Any] = weakref.WeakSet()
"""The requests that this worker should drop as soon as they are revoked."""


def was_revoked_here(task_id: str) -> bool:
    """Returns whether this process has revoked a task. `revoke()` returns before any worker has heard of it."""
    return task_id in _revoked


def drop_when_revoked(request: Any) -> None:
    """Makes this worker drop a request when it is revoked, instead of when its countdown ends."""
    _received.add(request)


def _then_remember(revoke: Any) -> Any:
    @wraps(revoke)
    def call(self: Any, task_id: Any, *args: Any, **kwargs: Any) -> Any:
        replies = revoke(self, task_id, *args, **kwargs)
        for each in maybe_list(task_id) or ():
            _revoked.add(str(each))
        return replies

    return call


def _extend_commands(**_: object) -> None:
    from celery.worker.control import Panel  # Only workers need it.

    for name in ("revoke", "terminate", "revoke_by_stamped_headers"):
        Panel.data[name] = _then_drop_revoked(Panel.data[name])


def _then_drop_revoked(command: Any) -> Any:
    @wraps(command)
    def handle(*args: Any, **kwargs: Any) -> Any:
        reply = command(*args, **kwargs)
        for request in list(_received):
            if request._apply_result is None and not request.time_start:  # It has not been given to the pool.
                request.revoked()  # If it is revoked, this sends the signal.
        return reply

    return handle


Control.revoke = _then_remember(Control.revoke)
signals.worker_init.connect(_extend_commands)
