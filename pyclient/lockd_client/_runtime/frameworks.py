"""Asks Django, Celery and AnyIO about the caller's situation. It never imports them, so they remain optional."""

import sys
from contextlib import AbstractContextManager, nullcontext


def database_in_transaction() -> str | None:
    """Returns the alias of a Django database for which the calling thread is in an atomic block, if there is one."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if not connections or sys.modules["django"].VERSION < (4, 1) or not sys.modules["django.conf"].settings.configured:
        return None
    for connection in connections.all(initialized_only=True):
        # TestCase wraps each test in a transaction. Django's durable blocks ignore it too.
        if not all(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
            return str(connection.alias)
    return None


def is_in_celery_task() -> bool:
    """Returns whether the calling thread is running a Celery task."""
    return bool(getattr(sys.modules.get("celery"), "current_task", None))


def shielded_from_anyio() -> AbstractContextManager[object]:
    """Returns a context in which AnyIO does not cancel the task, as it otherwise does again at every `await`."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if scope is None else scope(shield=True)
