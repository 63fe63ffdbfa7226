"""Reads the parameters of other people's functions without evaluating their annotations.

An annotation may name something that is imported only under `TYPE_CHECKING`. In every format, `inspect.signature()`
first tries to evaluate it, so that function is given a copy without annotations.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType
from typing import Any


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Works like `inspect.signature()`, but the result's annotations are missing or mere text."""
    bare = _without_annotations(function)
    return inspect.signature(bare, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)


def _without_annotations(function: Any) -> Any:
    """Returns a copy with the same parameters. Classes and other callable objects are returned as they are."""
    kind = type(function)
    if kind is MethodType:
        return MethodType(_without_annotations(function.__func__), function.__self__)
    if kind is partial:
        copy: Any = partial(_without_annotations(function.func), *function.args, **function.keywords)
    elif kind is FunctionType:
        copy = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
        copy.__kwdefaults__ = function.__kwdefaults__
    else:
        return function
    vars(copy).update(vars(function))
    if hasattr(function, "__wrapped__"):
        copy.__wrapped__ = _without_annotations(function.__wrapped__)
    return copy
