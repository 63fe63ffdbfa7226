"""Asks Celery, click and AnyIO about the caller's situation. It never imports them, so they remain optional."""

import sys
from contextlib import AbstractContextManager, nullcontext


def is_in_celery_task() -> bool:
    """Returns whether the calling thread is running a Celery task."""
    return bool(getattr(sys.modules.get("celery"), "current_task", None))


def is_click_exit(error: BaseException | None) -> bool:
    """Returns whether this is the exception of click's `ctx.exit()`, or its counterpart in Typer or asyncclick."""
    modules = (sys.modules.get(name) for name in ("click.exceptions", "typer", "asyncclick.exceptions"))
    return any(isinstance(error, getattr(module, "Exit", ())) for module in modules)


def shielded_from_anyio() -> AbstractContextManager[object]:
    """Returns a context in which AnyIO does not cancel the task, as it otherwise does again at every `await`."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if scope is None else scope(shield=True)
