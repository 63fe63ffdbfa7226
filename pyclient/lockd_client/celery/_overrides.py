"""Decides which `__call__()` of a task class takes the lock, so that no override can bypass it."""

import dis
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from types import CodeType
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
        if call is not None and not _delegates(call, ancestor, cls):
            cls.__call__, cls._locks_in = _locking(cls), cls
            return


def _delegates(call: object, owner: Any, cls: Any) -> bool:
    """Returns whether an override calls only the `__call__()` that follows `owner` among the ancestors of `cls`."""
    if not inspect.isfunction(call):
        return False
    code = call.__code__
    if "__call__" not in code.co_names or "run" in code.co_names or {"run", "__call__"} & _nested_names(code):
        return False
    scope = dict(call.__globals__)
    for name, cell in zip(code.co_freevars, call.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            scope[name] = cell.cell_contents
    following = super(owner, cls).__call__
    named: Any = None  # the latest global or enclosing variable that the code has read
    for previous, instruction in pairwise(dis.get_instructions(code)):
        if is_variable := previous.opname in ("LOAD_GLOBAL", "LOAD_DEREF") and previous.argval not in code.co_cellvars:
            named = previous.argval
        if instruction.argval != "__call__":
            continue
        if instruction.opname == "LOAD_SUPER_ATTR" or previous.opname.startswith("CALL"):
            if "super" not in code.co_names or named not in ("super", "__class__", owner.__name__):
                return False
        elif not is_variable or inspect.getattr_static(scope.get(named), "__call__", None) is not following:
            return False
    return True


def _nested_names(code: CodeType) -> set[str]:
    nested = (each for each in code.co_consts if isinstance(each, CodeType))
    return {name for each in nested for name in (*each.co_names, *_nested_names(each))}


def _locking(cls: Any) -> Callable[..., Any]:
    own = vars(cls).get("__call__")

    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        body = partial(own, self) if own else super(cls, self).__call__
        return self._call_locked(body, args, kwargs) if self._locks_in is cls else body(*args, **kwargs)

    vars(call)["locks_for"] = cls
    return call
