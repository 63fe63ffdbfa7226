"""Supports `synchronized()`, `run_once()` and `elect()`, which create lock objects on the caller's behalf."""

import sys
from collections.abc import Callable, Iterable
from contextlib import AsyncContextDecorator, ContextDecorator
from datetime import timedelta
from inspect import isasyncgen, isawaitable, iscoroutine, iscoroutinefunction, isgenerator, unwrap
from typing import Any, NoReturn, TypedDict, cast

from lockd_client._arguments import seconds
from lockd_client._usage_checks import describe, is_coroutine_function, is_generator_function
from lockd_client.errors import InvalidArgument


class ElectionOptions(TypedDict, total=False):
    """The keyword arguments of `lock()` that `elect()` accepts."""

    wait: float | timedelta | None
    auto_renew: bool
    owner: str | None
    reason: str
    lock_delay: float | timedelta
    progress_within: float | timedelta | None
    independent: bool


class LockOptions(ElectionOptions, total=False):
    """The keyword arguments of `lock()` that `synchronized()` accepts."""

    shared: bool
    tree: bool
    metadata: dict[str, str] | None
    reentrant: bool
    at_least: float | timedelta
    wait_for_release: bool


class RunOnceOptions(TypedDict, total=False):
    """The keyword arguments of `lock()` that `run_once()` accepts."""

    owner: str | None
    reason: str
    metadata: dict[str, str] | None
    lock_delay: float | timedelta
    progress_within: float | timedelta | None


def run_once_ttl(at_least: float | timedelta) -> float:
    """Returns the default TTL of `run_once()` with `at_least`. As in `lockd run`, a short time lowers it to 10 s."""
    return min(30.0, max(10.0, seconds(at_least, "at_least")))


def check_once_arguments(at_least: object, options: Iterable[str], **for_records: object) -> None:
    """Raises InvalidArgument unless `run_once()` got either `at_least` or the arguments for a run record."""
    given = [name for name, value in for_records.items() if value is not None]
    if at_least is not None and given:
        raise InvalidArgument(f"at_least and {given[0]} cannot be combined: use key, every or cron instead")
    if at_least is None and not {"key", "every", "cron"}.intersection(given):
        raise InvalidArgument("run_once() requires key, every, cron or at_least")
    if at_least is None and (others := sorted(set(options) - RunOnceOptions.__optional_keys__)):
        allowed = ", ".join(RunOnceOptions.__annotations__)
        raise InvalidArgument(
            f"{others[0]} cannot be used with key, every or cron, whose exclusive lock takes only {allowed}"
        )


def name_of(name: str | Callable[..., str], arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str:
    """Returns the lock name or the key for one call of a decorated function."""
    return name(*arguments, **keywords) if callable(name) else name


def missing_name(decorator: str, function: object) -> InvalidArgument:
    """Returns the error for a decorator that was applied to a function without being called first."""
    return InvalidArgument(
        f'@{decorator} on {describe(function)} needs parentheses and the name of a lock, as in @{decorator}("name")'
    )


def refusing_bare_use[D: Callable[..., object]](name: str | Callable[..., str], decorate: D) -> D:
    """Returns the decorator of `synchronized(name)`, guarded against `@client.synchronized` without parentheses.

    Without them, the decorated function arrives as `name`, and the decorator takes its place.
    """
    if not callable(name):
        return decorate
    if is_coroutine_function(name) or is_generator_function(name):
        raise missing_name("client.synchronized", name)
    return cast("D", _GuardedDecorator(name, decorate))


class _GuardedDecorator:
    """A decorator that raises InvalidArgument if it is called in place of the function that computes its lock names."""

    def __init__(self, name: Callable[..., str], decorate: Callable[..., object]) -> None:
        self._name, self._decorate = name, decorate

    def __call__(self, /, *arguments: object, **keywords: object) -> object:
        given = [*arguments, *keywords.values()]
        if len(given) != 1 or not callable(given[0]) or keywords.keys() - {"function"}:
            self._refuse()
        if self._has_replaced_name():
            raise InvalidArgument(
                f"{missing_name('client.synchronized', self._name).last_error}. If that function only computes lock "
                "names, give the decorator a name of its own, as in `locked = client.synchronized(name_of)`"
            )
        return self._decorate(given[0])

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., object]:
        """Refuses a call as a method, but not the mere look-up, which `inspect` and `unittest.mock` also make."""
        return self if instance is None else self._refuse

    def _has_replaced_name(self) -> bool:
        """Returns whether the function's own name in its module now refers to this object."""
        module = sys.modules.get(getattr(self._name, "__module__", ""))
        return getattr(module, describe(self._name), None) is self

    def _refuse(self, /, *_arguments: object, **_keywords: object) -> NoReturn:
        raise missing_name("client.synchronized", self._name)


def check_decorated(function: Callable[..., object], *, is_async: bool, decorator: str = "synchronized") -> None:
    """Raises InvalidArgument if a function cannot be decorated, because its body would run outside the lock."""
    what = describe(function)
    if not callable(function):
        raise InvalidArgument(
            f"{decorator}() must decorate a function, not {what}: put it beneath the other decorators"
        )
    if is_generator_function(function):
        raise InvalidArgument(f"{what} is a generator, which runs after the lock is released: take the lock inside it")
    if is_coroutine_function(function) and not is_async:
        raise InvalidArgument(f"{what} is a coroutine function: use AsyncLockdClient's {decorator}")
    if is_async and not iscoroutinefunction(function):
        raise InvalidArgument(f"{what} is not a coroutine function: use LockdClient's {decorator}")


def checked_result[T](function: Callable[..., object], result: T, *, is_async: bool, is_recorded: bool = False) -> T:
    """Returns a decorated function's result, or raises InvalidArgument if it is a coroutine or a generator.

    Such a result would start to run only after the lock is released. A coroutine function may return one, unless its
    success `is_recorded`.
    """
    if isinstance(result, ContextDecorator | AsyncContextDecorator) and is_generator_function(unwrap(function)):
        raise InvalidArgument(
            f"{describe(function)} is a context manager, whose block runs after the lock is released: "
            "take the lock inside it"
        )
    is_lazy = isgenerator(result) or isasyncgen(result) or (iscoroutine(result) if is_async else isawaitable(result))
    if is_lazy and (is_recorded or not is_async):
        what = describe(function)
        if hasattr(result, "close"):
            result.close()  # avoids the warning about a coroutine that was never awaited
        kind = type(result).__name__
        raise InvalidArgument(
            f"{what} returned a {kind}, which runs after the lock is released: take the lock inside it"
        )
    return result
