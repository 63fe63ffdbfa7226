"""Defines the base class of Celery tasks that hold a lock while they run."""

import inspect
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from typing import Any, ClassVar, NamedTuple

from celery import Task, signals, states

from lockd_client import InvalidArgument, Lock, Slots
from lockd_client._compat import Self
from lockd_client.celery._delivery import MESSAGE_ID, Delivery, deliveries, outgoing_headers
from lockd_client.celery._expiry import keeping_results
from lockd_client.celery._names import REASON_BYTES, fitted
from lockd_client.celery._overrides import keep_locking
from lockd_client.celery.clients import TEMPORARY, get_client, prefix

_log = logging.getLogger("lockd_client.celery")

Args = tuple[Any, ...]
Kwargs = dict[str, Any]


class _Running(NamedTuple):
    task: "LockedTask"
    lock: Lock


_running: ContextVar[_Running | None] = ContextVar("lockd_running_task", default=None)


class LockedTask(Task):  # type: ignore[misc]  # Celery has no types.
    """A Celery task that runs only while it holds a lock, or a slot of a semaphore.

    A worker never waits for the lock. If the lock is held or lockd is unreachable, the task goes back to the queue,
    which does not count towards `max_retries`. A task that is called directly or eagerly waits instead.

    Messages are acknowledged late, so a task runs again if its worker is killed. A message that has run to its end
    is not run again. Set the attributes in the decorator::

        @app.task(base=LockedTask, lock_name="import/{supplier}")
        def import_prices(supplier): ...
    """

    acks_late = True
    reject_on_worker_lost = True

    lock_name = ""
    """The name of the lock, as a format string over the task's arguments. By default, all calls share one lock."""
    lock_slots: int | None = None
    """If set, the name is a semaphore, and this many tasks can run at once."""
    lock_ttl: float | timedelta = 30
    """How many seconds the lock lasts without renewal, which is how long a killed worker delays other tasks."""
    lock_retry_delay: float | timedelta = 5
    """The average number of seconds after which a task tries again to get its lock."""
    run_attempts: int | None = 3
    """After this many interrupted runs of one message, the task fails. None means no limit."""
    record_ttl: float | timedelta = 4200
    """For how many seconds lockd remembers that a message has run. With 0, every delivery of a message runs."""

    Request: str | type
    _locks_in: ClassVar[type]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        keep_locking(cls, LockedTask)

    def __new__(cls, *_args: Any, **_kwargs: Any) -> Self:
        task: Self = super().__new__(cls)
        # Celery would store STARTED for every copy of a message, over its result. Delivery.start() does it instead.
        task.track_started = False
        return task

    @classmethod
    def annotate(cls) -> None:
        """Apply Celery's setting `task_annotations`, which can replace `__call__()`."""
        super().annotate()
        keep_locking(cls, LockedTask)

    @property
    def lock(self) -> Lock | None:
        """The lock that this task holds, for its `token`, `slots` and `check()`. It is None outside the task's body."""
        running = _running.get()
        return running.lock if running is not None and running.task is self else None

    def get_lock_name(self, args: Args, kwargs: Kwargs) -> str:
        """Return the name of the lock for a call. Override this if a format string is not enough.

        Args:
            args: The positional arguments of the call.
            kwargs: The keyword arguments of the call.
        """
        return self._format("lock_name", args, kwargs) or f"{prefix(self.app)}task/{self.name}"

    # ---- in the sender

    def apply_async(  # These are Celery's parameters.
        self,
        args: Any = None,
        kwargs: Any = None,
        task_id: str | None = None,
        producer: Any = None,
        link: Any = None,
        link_error: Any = None,
        shadow: str | None = None,
        **options: Any,
    ) -> Any:
        """Queue the task, with the same options as Celery's `apply_async()`, and return its `AsyncResult`."""
        message_id = options.pop(MESSAGE_ID, None)
        options.update(task_id=task_id, producer=producer, link=link, link_error=link_error, shadow=shadow)
        if self.app.conf.task_always_eager:
            return self._publish(args, kwargs, options)
        options["headers"] = outgoing_headers(options, message_id)
        return self._queue(args, kwargs, options, is_repeatable=message_id is not None)

    def delay_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """Call `delay()` once Django's current transaction has been committed."""
        _on_commit(partial(self.delay, *args, **kwargs))

    def apply_async_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """Call `apply_async()` once Django's current transaction has been committed."""
        _on_commit(partial(self.apply_async, *args, **kwargs))

    def _queue(self, args: Any, kwargs: Any, options: Kwargs, *, is_repeatable: bool) -> Any:  # for subclasses
        """Queues a call. `is_repeatable` means that this package chose the IDs, and may have sent them before."""
        return self._publish(args, kwargs, options)

    def _publish(self, args: Any, kwargs: Any, options: Kwargs) -> Any:
        return super().apply_async(args, kwargs, **options)

    # ---- in the worker

    def start_strategy(self, *args: Any, **kwargs: Any) -> Any:
        """Prepare a worker to receive the task's messages. Celery calls this."""
        self.Request = keeping_results(type(self).Request)
        return super().start_strategy(*args, **kwargs)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        body = super().__call__
        if self.request.is_eager and body.__func__ is Task.__call__:
            body = self.run  # Task.__call__() would hide the request, and break retry().
        return self._call_locked(body, args, kwargs) if self._locks_in is LockedTask else body(*args, **kwargs)

    def _call_locked(self, body: Callable[..., Any], args: Args, kwargs: Kwargs) -> Any:
        request = self.request
        is_nested = self.lock is not None or request in deliveries  # Then the request is that of the outer call.
        delivery = None
        wanted = self._locks_for(args, kwargs)
        if not (request.called_directly or request.is_eager or is_nested):
            delivery = deliveries[request] = Delivery(self, request)
            if self.lock_slots is not None:  # Otherwise a copy that has no run record could take a second slot.
                wanted.append(fitted(f"{prefix(self.app)}running/{request.id}"))
        lock = get_client(self.app).lock_all(
            wanted, self.lock_ttl, wait=0 if delivery else None, reason=self._reason(request.id)
        )
        with delivery.postponing() if delivery else nullcontext():
            lock.__enter__()
        token = _running.set(_Running(self, lock))
        try:
            with _releasing(lock), self._handling(delivery) if delivery else nullcontext():
                return body(*args, **kwargs)
        finally:
            _running.reset(token)

    @contextmanager
    def _handling(self, delivery: Delivery) -> Iterator[None]:
        """Surrounds the task's body for a message from the broker, while its lock is held."""
        delivery.start()
        yield

    def _finish(self, delivery: Delivery | None, state: str | None) -> None:
        """Ends a delivery, after Celery has stored the result and queued the tasks that follow."""
        if delivery is not None:
            delivery.finish(state)
        elif state == states.SUCCESS:
            _log.warning(
                "%s[%s] took no lock, because its __call__() returned without calling that of its base class.",
                self.name,
                self.request.id,
            )

    # ---- names

    def _locks_for(self, args: Args, kwargs: Kwargs) -> list[str | Slots]:
        name = fitted(self.get_lock_name(args, kwargs))
        return [name if self.lock_slots is None else Slots(name, slots=self.lock_slots)]

    def _arguments(self, args: Args, kwargs: Kwargs) -> dict[str, Any]:
        """Returns the arguments of a call by name, including defaults."""
        try:
            bound = inspect.signature(self.run).bind(*args, **kwargs)
        except TypeError:  # A decorator or a base class may add or remove arguments, so positions say nothing.
            return {**kwargs, "*": args} if args else dict(kwargs)
        bound.apply_defaults()
        return dict(bound.arguments)

    def _format(self, attribute: str, args: Args, kwargs: Kwargs) -> str:
        """Fills the format string in an attribute with the arguments of a call."""
        template = getattr(self, attribute)
        if not isinstance(template, str):
            raise InvalidArgument(
                f"{attribute} of {self.name} must be a str; to compute it, override get_{attribute}()"
            )
        values = kwargs | self._arguments(args, kwargs)
        try:
            return template.format_map(values)
        except (LookupError, AttributeError, ValueError) as error:
            raise InvalidArgument(
                f"{attribute} {template!r} of {self.name} does not fit its arguments ({', '.join(values)}): {error!r}"
            ) from error

    def _reason(self, task_id: str | None) -> str:
        return fitted(f"{self.name}[{task_id}]" if task_id else str(self.name), REASON_BYTES)


def _on_commit(send: Callable[[], object]) -> None:
    from django.db import transaction  # Django is optional.

    transaction.on_commit(send)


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


def _after_task(sender: Any = None, state: str | None = None, **_: object) -> None:
    if isinstance(sender, LockedTask) and not sender.request.is_eager:
        # If the process exits while Celery stores the result or continues a chain, the state is SUCCESS all the same.
        is_exiting = isinstance(sys.exc_info()[1], SystemExit | KeyboardInterrupt | MemoryError)
        sender._finish(deliveries.pop(sender.request, None), None if is_exiting else state)


signals.task_postrun.connect(_after_task)
