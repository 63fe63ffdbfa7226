"""Decides which `__call__()` of a task class takes the lock, so that no override can bypass it."""

from collections.abc import Callable
from functools import partial
from typing import Any


def keep_locking(cls: Any, base: type) -> None:
    """Wraps `cls.__call__()` in the lock, unless every override between `cls` and `base` delegates to the next one.

    An override that delegates is left alone, because it may prepare the arguments or the context from which the lock's
    name is computed. `cls._locks_in` is set to the one class whose `__call__()` takes the lock.
    """
    for ancestor in cls.__mro__:
        call = vars(ancestor).get("__call__")
        if ancestor is base or getattr(call, "locks_for", None) is ancestor:
            cls._locks_in = ancestor
            return
        if call is not None and not _delegates(call):
            cls.__call__, cls._locks_in = _locking(cls), cls
            return


def _delegates(call: object) -> bool:
    names = getattr(getattr(call, "__code__", None), "co_names", ())
    return "__call__" in names and "run" not in names


def _locking(cls: Any) -> Callable[..., Any]:
    own = vars(cls).get("__call__")

    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        body = partial(own, self) if own else super(cls, self).__call__
        return self._call_locked(body, args, kwargs) if self._locks_in is cls else body(*args, **kwargs)

    vars(call)["locks_for"] = cls
    return call
