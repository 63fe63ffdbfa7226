"""Holds a task's locks for one call, however its class overrides `__call__()`.

The outermost `__call__()` opens a `Call`, which keeps every lock until that method returns. `run()` does not start
without its lock. An override may do the work itself, or hand it to another thread, so the lock is taken before the
override begins if its name can already be computed.
"""

import inspect
import logging
import math
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import wraps
from typing import Any

from celery import Task
from celery.exceptions import TaskPredicate

from lockd_client import InvalidArgument, Lock, Slots
from lockd_client._django.waits import limit_in_transaction
from lockd_client.celery._delivery import Delivery, deliveries
from lockd_client.celery._names import fitted
from lockd_client.celery.clients import TEMPORARY, get_client, prefix

Args = tuple[Any, ...]
Kwargs = dict[str, Any]
Method = Callable[..., Any]

_log = logging.getLogger("lockd_client.celery")
_current: ContextVar[Call | None] = ContextVar("lockd_task_call", default=None)
_wrappers: weakref.WeakSet[Method] = weakref.WeakSet()
"""The methods that `wrap_overrides()` leaves as they are."""


class _UnknownNameError(Exception):
    """The name of the lock cannot be computed from the given arguments, or outside the context that it needs."""


class Call:
    """One call of a locked task, from the start of its outermost `__call__()` to the end."""

    def __init__(self, task: Any) -> None:
        self.task, self.request = task, task.request
        self.lock: Lock | None = None
        self.marker: Lock | None = None
        """The marker of a `UniqueTask`, once this call has taken it."""
        self.is_running = False
        """Whether the task's body has been entered under its lock and has not returned."""
        is_nested = current_call(task) is not None or self.request in deliveries  # The request is the outer call's.
        self._delivery: Delivery | None = None
        if not (self.request.called_directly or self.request.is_eager or is_nested):
            self._delivery = deliveries[self.request] = Delivery(task, self.request)
        self._stack = ExitStack()
        self._locks = self._stack.enter_context(ExitStack())
        self._held: list[tuple[str | Slots, Lock]] = []
        self._mutex = threading.Lock()
        self._has_started = self._has_run = self._has_ended = False
        self._refusal: Exception | None = None
        """The exception that postponed or dropped the message. An override cannot suppress it."""

    @contextmanager
    def opened(self) -> Iterator[Call]:
        """Makes this the current call, and releases its locks after the block."""
        token = _current.set(self)
        try:
            with self._stack:
                yield self
                if self._refusal is not None:
                    raise self._refusal
            if self._delivery is not None:
                self._delivery.has_returned = True
        finally:
            self._has_ended, self._refusal = True, None
            _current.reset(token)

    def call_override(self, override: Method, args: Args, kwargs: Kwargs) -> Any:
        """Calls an override of `__call__()`, and raises InvalidArgument if it returns without ever being locked."""
        try:
            wanted = self._wanted(args, kwargs)
        except _UnknownNameError as error:  # The override may supply the missing argument or context.
            problem = repr(error.__cause__)
        else:
            problem = ""
            self.lock = self._hold(wanted)
        result = override(self.task, *args, **kwargs)
        if self.lock is None and self._refusal is None:
            raise InvalidArgument(
                f"{self.task.name} took no lock: its __call__() did not call run(), and the name of the lock cannot "
                f"be computed from the arguments of __call__(): {problem}"
            )
        return result

    def call_body(self, body: Method, args: Args, kwargs: Kwargs) -> Any:
        """Calls the body from `LockedTask.__call__()`, whose arguments decide on the lock."""
        wanted = self.task._locks_for(args, kwargs)  # noqa: SLF001 - our own
        if not self._has_run and any(self._holder_of(each) is None for each in wanted):
            self.lock, self._held = None, []  # An override has changed the arguments or their context.
            self._locks.close()
        self.lock = self._hold(wanted)
        with self._running():
            return body(*args, **kwargs)

    def locking(self, run: Method) -> Method:
        """Returns `run()` in a form that takes its lock first, for an override that bypasses its base class."""

        @wraps(run)
        def blocking(*args: Any, **kwargs: Any) -> Any:
            self._lock_for_run(args, kwargs)
            with self._running():
                return run(*args, **kwargs)

        @wraps(run)
        async def asynchronous(*args: Any, **kwargs: Any) -> Any:
            self._lock_for_run(args, kwargs)
            with self._running():
                return await run(*args, **kwargs)

        return asynchronous if inspect.iscoroutinefunction(run) else blocking

    def _lock_for_run(self, args: Args, kwargs: Kwargs) -> None:
        """Adds the locks that the arguments of `run()` name. Those may be local objects, so earlier locks stay."""
        if self._has_ended:
            return
        if self.lock is None:
            self.lock = self._hold(self.task._locks_for(args, kwargs))  # noqa: SLF001 - our own
            return
        try:
            wanted = self._wanted(args, kwargs)
        except _UnknownNameError as error:
            _log.debug("%s keeps the lock %r, as run() names none: %r", self.task.name, self.lock, error.__cause__)
        else:
            self._hold(wanted)

    @contextmanager
    def _running(self) -> Iterator[None]:
        self.is_running = self._has_run = True
        try:
            yield
        finally:
            self.is_running = False

    def _wanted(self, args: Args, kwargs: Kwargs) -> list[str | Slots]:
        try:
            return list(self.task._locks_for(args, kwargs))  # noqa: SLF001 - our own
        except Exception as error:  # The application computes the name.
            raise _UnknownNameError from error

    def _holder_of(self, name: str | Slots) -> Lock | None:
        return next((lock for each, lock in self._held if each == name), None)

    def _hold(self, wanted: list[str | Slots]) -> Lock | None:
        """Acquires the locks that are not held yet, and returns the holder of the first. It may end the delivery."""
        task = self.task
        delivery = self._delivery if task.request.id == self.request.id else None  # Other threads have no request.
        if delivery and task.lock_slots is not None:  # Otherwise a copy without a run record could take a second slot.
            wanted = [*wanted, fitted(f"{prefix(task.app)}running/{self.request.id}")]
        with self._mutex:
            if self._refusal is not None:
                raise self._refusal
            try:
                if missing := [each for each in wanted if self._holder_of(each) is None]:
                    self._acquire(missing, delivery)
                if delivery and not self._has_started:
                    self._has_started = True
                    self._stack.enter_context(task._handling(self, delivery))  # noqa: SLF001 - our own
            except TaskPredicate as refusal:
                self._refusal = refusal
                raise
        return self._holder_of(wanted[0])

    def _acquire(self, names: list[str | Slots], delivery: Delivery | None) -> None:
        task = self.task
        reason = task._reason(self.request.id)  # noqa: SLF001 - our own
        with limit_in_transaction(0 if delivery else math.inf, None) as wait:
            lock = get_client(task.app).lock_all(names, task.lock_ttl, wait=wait, reason=reason)
            with delivery.postponing() if delivery else nullcontext():
                lock.__enter__()
        self._locks.enter_context(_releasing(lock))
        self._held += [(each, lock) for each in names]


def current_call(task: Any) -> Call | None:
    """Returns the innermost call of a locked task in this context, if it is a call of `task`."""
    call = _current.get()
    return call if call is not None and call.task is task else None


def pending_call(task: Any) -> Call | None:
    """Returns the current call of a task, unless its body is already running."""
    call = current_call(task)
    return None if call is None or call.is_running else call


def is_outermost(task: Any, method: Method) -> bool:
    """Returns whether `method` is the first `__call__()` of this package that a call of the task passes through."""
    first = type(task).__call__
    return first is method or (first not in _wrappers and pending_call(task) is None)


def needs_no_wrapper(method: Method) -> None:
    """Makes `wrap_overrides()` leave a method as it is."""
    _wrappers.add(method)


def wrap_overrides(cls: Any) -> None:
    """Wraps the methods of a task class that an override could use to bypass the lock or to hide an error."""
    for name, wrap in (("__call__", _opening_call), ("on_success", _noting_error), ("after_return", _noting_error)):
        method = getattr(cls, name)
        is_empty_handler = name != "__call__" and method is getattr(Task, name)
        if method not in _wrappers and not is_empty_handler:
            wrapper = wrap(_method_of(cls, name))
            needs_no_wrapper(wrapper)
            setattr(cls, name, wrapper)


def _method_of(cls: Any, name: str) -> Method:
    """Returns a function that calls the class's present method, or the next one in the instance's ancestors."""
    own = vars(cls).get(name)

    def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if own is None:
            return getattr(super(cls, self), name)(*args, **kwargs)
        return (own.__get__(self, type(self)) if hasattr(own, "__get__") else own)(*args, **kwargs)

    return method


def _opening_call(override: Method) -> Method:
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not is_outermost(self, call):
            return override(self, *args, **kwargs)
        with Call(self).opened() as opened:
            return opened.call_override(override, args, kwargs)

    return call


def _noting_error(handler: Method) -> Method:
    """Notes on the delivery that a handler has failed, because Celery only logs that."""

    def handle(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return handler(self, *args, **kwargs)
        except Exception:
            if delivery := deliveries.get(self.request):
                delivery.has_failed_handler = True
            raise

    return handle


@contextmanager
def _releasing(lock: Lock) -> Iterator[None]:
    """Releases a lock after the block. A finished task fails if its lock was lost, but not if lockd is unreachable."""
    try:
        yield
    except BaseException as error:
        lock.__exit__(type(error), error, error.__traceback__)
        raise
    try:
        lock.release()
    except TEMPORARY as error:
        _log.warning("The lock %r will be released in the background: %s", lock, error)
