"""Asks Celery and AnyIO about the caller's situation. It never imports them, so they remain optional."""

import sys
from contextlib import AbstractContextManager, nullcontext


def is_in_celery_task() -> bool:
    """Returns whether the calling thread is running a Celery task."""
    return bool(getattr(sys.modules.get("celery"), "current_task", None))


def shielded_from_anyio() -> AbstractContextManager[object]:
    """Returns a context in which AnyIO does not cancel the task, as it otherwise does again at every `await`."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if scope is None else scope(shield=True)
