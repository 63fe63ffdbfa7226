"""Defines the base class of Celery tasks that hold a lock while they run."""

import inspect
import logging
import random
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, NamedTuple, NoReturn

from celery import Task
from celery.exceptions import Reject, Retry, SoftTimeLimitExceeded
from kombu.exceptions import OperationalError

from lockd_client import InvalidArgument, Lock, LockTimeout, Slots
from lockd_client._rpc.arguments import seconds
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

    Messages are acknowledged late, so a task runs again if its worker is killed. Set the attributes in the decorator::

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

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        request = self.request
        is_nested = self.lock is not None  # Then the request is that of the outer call.
        is_message = not (request.called_directly or request.is_eager or is_nested)
        wanted = self._locks_for(args, kwargs)
        if is_message and self.lock_slots is not None:  # Otherwise a redelivered message could take a second slot.
            wanted.append(f"{prefix(self.app)}running/{request.id}")
        lock = get_client(self.app).lock_all(
            wanted, self.lock_ttl, wait=0 if is_message else None, reason=self._reason(request.id)
        )
        try:
            lock.__enter__()
        except (LockTimeout, SoftTimeLimitExceeded, *TEMPORARY) as error:
            if not is_message:
                raise
            self._postpone(error)
        token = _running.set(_Running(self, lock))
        try:
            with _releasing(lock):
                if is_message:
                    return self._run_message(args, kwargs)
                if request.is_eager and not is_nested:
                    return self.run(*args, **kwargs)  # Task.__call__() would hide the request, and break retry().
                return super().__call__(*args, **kwargs)
        finally:
            _running.reset(token)

    def _locks_for(self, args: Args, kwargs: Kwargs) -> list[str | Slots]:
        name = self.get_lock_name(args, kwargs)
        return [name if self.lock_slots is None else Slots(name, slots=self.lock_slots)]

    def _run_message(self, args: Args, kwargs: Kwargs) -> Any:
        """Runs the task for a message from the broker, while its lock is held."""
        return super().__call__(*args, **kwargs)

    def _postpone(self, cause: Exception) -> NoReturn:
        """Publishes the current message again with a delay, and ends this attempt."""
        if not isinstance(cause, LockTimeout):
            _log.warning(
                "Postponing %s[%s], because lockd did not grant its lock: %s", self.name, self.request.id, cause
            )
        delay = round(seconds(self.lock_retry_delay, "lock_retry_delay") * random.uniform(0.5, 1.5), 3)
        signature = self.signature_from_request(countdown=delay)
        try:
            signature.apply_async()
        except OperationalError as error:
            raise Reject(error, requeue=True) from error
        raise Retry(f"Retry in {delay}s: {cause}", when=delay, sig=signature)

    def _arguments(self, args: Args, kwargs: Kwargs) -> dict[str, Any]:
        """Returns the arguments of a call by name, including defaults."""
        bound = inspect.signature(self.run).bind(*args, **kwargs)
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
        return f"{self.name}[{task_id}]" if task_id else str(self.name)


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
