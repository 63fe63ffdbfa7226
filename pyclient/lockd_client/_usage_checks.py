"""Detects common mistakes with lock objects, callbacks and keyword arguments, and names the fix for each."""

import inspect
import os
from collections.abc import Callable
from functools import partial, wraps
from types import FunctionType, MethodType
from typing import cast

from lockd_client._arguments import warn
from lockd_client._runtime.signatures import signature_of
from lockd_client.errors import InvalidArgument

_WAIT = "pass wait= to limit the wait"
_TTL = "pass ttl= to set the lease"
_KEYWORDS = {
    "timeout": f"{_WAIT}, or ttl= to set the lease",
    "blocking": "pass wait=0 not to wait, or call acquire(blocking=False)",
    "blocking_timeout": _WAIT,
    "acquire_timeout": _WAIT,
    "expire": _TTL,
    "lease": _TTL,
}
"""The keyword arguments of other lock libraries, each with its counterpart in this one."""


class TruthTestCheck:
    """A mixin that detects `if client.lock(name):`, which is always true and locks nothing.

    Correct programs test lock objects too, as in `with lock or nullcontext():`. So the warning comes only when an
    object that was tested is discarded without having been used.
    """

    was_used = False
    """Whether the program has tried to acquire the lock, asked whether it is held, or pickled it."""
    _tested_in = 0  # The process that made the test. A forked child cannot know what its parent does with the object.
    _remedy = ""

    def note_truth_test(self, remedy: str) -> None:
        """Records that the object was used as a condition. `remedy` names the right form."""
        self._tested_in = os.getpid()
        self._remedy = remedy

    def _warn_of_truth_test(self, name: str) -> None:
        """Warns of an unused object that is being discarded, if this process has tested it."""
        if self._tested_in == os.getpid():
            warn(
                f"the lock object for {name!r} was used as a condition but never acquired. It is always true. If that "
                f"test was meant to take the lock, write {self._remedy}. If it only checked that a lock was given, as "
                "libraries do, nothing is wrong"
            )


def describe(function: object) -> str:
    """Returns the name by which an error message calls a function."""
    name = getattr(function, "__qualname__", None)
    return name if name and isinstance(name, str) else repr(function)


def _function_behind(callback: object) -> FunctionType | None:
    """Returns the function that a call is certain to reach, through any bound methods and partials, or None.

    `inspect` believes what an object says of itself. Mocks and proxies claim the class, code and signature of another
    function, which says nothing about what a call does.
    """
    kind: type = type(callback)
    if kind not in (FunctionType, MethodType, partial):
        return None
    if isinstance(callback, MethodType):
        return _function_behind(callback.__func__)
    return _function_behind(callback.func) if isinstance(callback, partial) else cast("FunctionType", callback)


def _has_flag(callback: object, flags: int) -> bool:
    function = _function_behind(callback)
    return function is not None and bool(function.__code__.co_flags & flags)


def is_coroutine_function(function: object) -> bool:
    """Returns whether a call is certain to return a coroutine, without running any of the function's body."""
    return _has_flag(function, inspect.CO_COROUTINE)


def is_generator_function(function: object) -> bool:
    """Returns whether a call is certain to return a generator of either kind, without running any of its body."""
    return _has_flag(function, inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR)


def check_callback(callback: object, method: str, parameters: tuple[str, ...] = ()) -> None:
    """Checks that `method` can call this callback and run its body. Raises InvalidArgument if it certainly cannot."""
    if not callable(callback):
        if inspect.iscoroutine(callback):
            callback.close()
        raise InvalidArgument(f"{method}() needs a function, not {callback!r}: pass the function without calling it")
    if is_generator_function(callback):
        raise InvalidArgument(f"{describe(callback)} is a generator, which {method}() would never run: remove `yield`")
    call = inspect.getattr_static(type(callback), "__call__", None)
    called = MethodType(call, callback) if type(call) is FunctionType else callback
    function = _function_behind(called)
    if function is None or hasattr(called, "__signature__") or hasattr(function, "__signature__"):
        return  # A decorator can declare a signature that is not its wrapper's.
    try:
        signature = signature_of(called, follow_wrapped=False)
    except ValueError:  # A partial has arguments that its function does not take.
        return
    try:
        signature.bind(*parameters)
    except TypeError:
        expected = f"one argument, the {parameters[0]}" if parameters else "no arguments"
        raise InvalidArgument(
            f"{method}() calls its callback with {expected}, but got {describe(callback)}{signature}"
        ) from None


def refusing_coroutines[**P, T](function: Callable[P, T], remedy: str) -> Callable[P, T]:
    """Wraps a function that runs in a thread, where nothing would await a coroutine.

    A coroutine function raises InvalidArgument now. Any other function that returns a coroutine raises it when called.
    """
    if is_coroutine_function(function):
        raise InvalidArgument(f"{describe(function)} is a coroutine function, which a thread cannot run: {remedy}")

    def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        result = function(*arguments, **keywords)
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidArgument(f"{describe(function)} returned a coroutine, which a thread cannot run: {remedy}")
        return result

    return call


def explaining_keywords[**P, T](method: Callable[P, T]) -> Callable[P, T]:
    """Decorates a method that creates a lock, so that a keyword of another library is answered with the right one."""

    @wraps(method)
    def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        try:
            return method(*arguments, **keywords)
        except TypeError:
            for keyword in keywords:
                if keyword in _KEYWORDS:
                    raise TypeError(f"{method.__name__}() has no argument {keyword!r}: {_KEYWORDS[keyword]}") from None
            raise

    return call


def check_not_a_name(token: object) -> None:
    """Raises InvalidArgument if `unlock()` was given a string, which is probably the name of a lock."""
    if isinstance(token, str):
        raise InvalidArgument(
            "token must be an int, not str: call unlock(answer.token) after try_lock(), Unlock(name) after Lock(), "
            "or release() on a lock object"
        )
