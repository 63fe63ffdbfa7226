"""Defines the base class of Celery tasks that are queued only once.

A second lock, the marker, is held from the moment a task is queued. The sender detaches it and puts the ticket into the
message, and the worker takes it over. Mutual exclusion never depends on the marker, so when something goes wrong with
it, the worst result is a duplicate that runs later.
"""

import hashlib
import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

from celery import signals, uuid
from celery.exceptions import SoftTimeLimitExceeded
from kombu.utils import json as kombu_json

from lockd_client import Lock, LockdError, LockLost, LockTimeout, Slots
from lockd_client.celery.clients import TEMPORARY, get_client, prefix
from lockd_client.celery.locked_task import Args, Kwargs, LockedTask

TICKET = "lockd_ticket"
"""The message header that carries the ticket, as a string because brokers limit the size of numbers."""
TICKET_NAME = "lockd_ticket_name"
"""The message header with the name of the marker. Older senders omit it, and the worker then computes the name."""
TASK_ID = "task_id"
"""The key in the marker's metadata that tells duplicates which task they have joined."""
DIGEST_BYTES = 16
_WORKFLOW_OPTIONS = ("chain", "chord", "group_id", "link", "parent_id")

_log = logging.getLogger("lockd_client.celery")
_marker: ContextVar[tuple[str, Lock] | None] = ContextVar("lockd_marker", default=None)
"""The ID of the running task and its marker."""


class UniqueTask(LockedTask):
    """A `LockedTask` that is not queued again while an equal call is queued or running.

    For a duplicate, `delay()` and `apply_async()` send nothing, and return the `AsyncResult` of the earlier call. A
    task that is part of a workflow, or is given a `task_id`, is always sent, because its own result is needed.
    """

    unique_name = ""
    """A format string over the task's arguments that says which calls are equal. By default, all arguments count."""
    queue_while_running = False
    """Whether one more call can be queued as soon as the task has started, so that no later change is missed."""
    queue_ttl: float | timedelta = 3600
    """How many seconds a queued message keeps duplicates out. This limits the effect of a message that is lost."""
    worker_identity: str | None = None
    """The name of the workers' access token or certificate, if senders use a different one."""

    def get_unique_name(self, args: Args, kwargs: Kwargs) -> str:
        """Return the name that equal calls share. Override this if a format string is not enough.

        Args:
            args: The positional arguments of the call.
            kwargs: The keyword arguments of the call.
        """
        if name := self._format("unique_name", args, kwargs):
            return name
        # The round trip makes a sender's tuples and integer keys look as they do in the worker.
        text = json.dumps(json.loads(kombu_json.dumps(self._arguments(args, kwargs))), sort_keys=True)
        digest = hashlib.blake2b(text.encode(), digest_size=DIGEST_BYTES).hexdigest()
        return f"{prefix(self.app)}task/{self.name}/{digest}"

    def get_lock_name(self, args: Args, kwargs: Kwargs) -> str:
        """Return `lock_name` if it or `lock_slots` is set, and otherwise the unique name.

        Args:
            args: The positional arguments of the call.
            kwargs: The keyword arguments of the call.
        """
        if self.lock_name or self.lock_slots is not None:
            return super().get_lock_name(args, kwargs)
        return self.get_unique_name(args, kwargs)

    def _locks_for(self, args: Args, kwargs: Kwargs) -> list[str | Slots]:
        """Adds the unique name, so that equal calls exclude each other whatever other lock the task takes."""
        locks, name = super()._locks_for(args, kwargs), self.get_unique_name(args, kwargs)
        return locks if name == self.get_lock_name(args, kwargs) else [*locks, name]

    # ---- in the sender

    def apply_async(self, args: Any = None, kwargs: Any = None, task_id: str | None = None, **options: Any) -> Any:
        """Queue the task unless an equal call is queued or running, and return the result of whichever is queued."""
        if self.app.conf.task_always_eager:
            return super().apply_async(args, kwargs, task_id, **options)
        headers = dict(options.pop("headers", None) or {})
        received, name = int(headers.pop(TICKET, 0)), headers.pop(TICKET_NAME, "")
        if task_id is not None and task_id == self.request.id:  # The task retries, or waits for its lock.
            ticket, name = self._detach_for_retry(task_id) or (received, name)
        else:
            is_awaited = task_id is not None or any(options.get(each) is not None for each in _WORKFLOW_OPTIONS)
            task_id, ticket = task_id or uuid(), 0
            try:
                with self._new_marker(tuple(args or ()), kwargs or {}, task_id) as marker:
                    ticket, name = self._detach(marker)
            except LockTimeout as error:
                earlier = error.holder.metadata.get(TASK_ID) if error.holder else None
                if earlier and not is_awaited:
                    return self.AsyncResult(earlier)
            except (LockLost, *TEMPORARY) as error:
                _log.warning("Queueing %s[%s] without checking for a duplicate: %s", self.name, task_id, error)
        if not ticket:
            return super().apply_async(args, kwargs, task_id, headers=headers, **options)
        name = name or self._marker_name(tuple(args or ()), kwargs or {})
        headers |= {TICKET: str(ticket), TICKET_NAME: name}
        try:
            result = super().apply_async(args, kwargs, task_id, headers=headers, **options)
        except BaseException:
            self._discard(ticket, name)
            raise
        # The long lease begins only now, so that a sender that dies before it has published blocks the task briefly.
        with _optional("extend", self.name):
            client = get_client(self.app)
            if ticket != received or client.check_token(name, ticket):  # A received ticket may be another cluster's.
                client.renew(ticket, self.queue_ttl)
        return result

    def _marker_name(self, args: Args, kwargs: Kwargs) -> str:
        return f"{self.get_unique_name(args, kwargs)}/queued"

    def _new_marker(self, args: Args, kwargs: Kwargs, task_id: str) -> Lock:
        name = self._marker_name(args, kwargs)
        return get_client(self.app).lock(name, self.lock_ttl, wait=0, **self._labels(task_id))

    def _detach(self, marker: Lock) -> tuple[int, str]:
        """Returns a ticket for the marker, and the marker's name."""
        ((name, _),) = marker.names
        return marker.detach(self.lock_ttl, heir=self.worker_identity), name

    def _detach_for_retry(self, task_id: str) -> tuple[int, str] | None:
        """Detaches the marker of the running task. A task that has not started keeps the ticket of its message."""
        running = _marker.get()
        if running is not None and running[0] == task_id and running[1].owned:
            with _optional("hand over", self.name):
                return self._detach(running[1])
        return None

    # ---- in the worker

    def _run_message(self, args: Args, kwargs: Kwargs) -> Any:
        task_id = self.request.id
        marker = None
        with _optional("take over", self.name):
            try:
                marker = self._take_over(*self._ticket_of(self.request), task_id)
            except (SoftTimeLimitExceeded, *TEMPORARY) as error:
                self._postpone(error)  # Running now would leave the ticket held, and later calls would be dropped.
        if self.queue_while_running:
            if marker is not None:
                with _optional("release", self.name):
                    marker.release()
            return super()._run_message(args, kwargs)
        with _optional("acquire", self.name), suppress(LockTimeout):
            marker = marker or self._new_marker(args, kwargs, task_id).__enter__()
        token = _marker.set(None if marker is None else (task_id, marker))
        try:
            return super()._run_message(args, kwargs)
        finally:
            _marker.reset(token)
            if marker is not None:
                with _optional("release", self.name):
                    marker.release()

    def _ticket_of(self, request: Any) -> tuple[int, str]:
        """Returns the ticket in a message, which is 0 if there is none, and the name that it must hold."""
        headers = request.headers or {}
        name = headers.get(TICKET_NAME) or self._marker_name(tuple(request.args or ()), request.kwargs or {})
        return int(headers.get(TICKET, 0)), name

    def _take_over(self, ticket: int, name: str, task_id: str) -> Lock | None:
        """Returns the marker, or None if there is no ticket, it has expired, or an earlier delivery has used it."""
        if ticket:
            with suppress(LockLost):
                marker = get_client(self.app).take_over(ticket, self.lock_ttl, name=name, **self._labels(task_id))
                return marker.__enter__()
        return None

    def _discard(self, ticket: int, name: str) -> None:
        """Frees the marker of a ticket. It is taken over first, because it may belong to another identity."""
        with _optional("release", self.name):
            if marker := self._take_over(ticket, name, ""):
                marker.release()

    def _labels(self, task_id: str) -> dict[str, Any]:
        return {"reason": self._reason(task_id), "metadata": {TASK_ID: task_id}}


@contextmanager
def _optional(action: str, task_name: str) -> Iterator[None]:
    """Logs a failed call about a marker, which must not make the task fail."""
    try:
        yield
    except LockdError as error:
        _log.warning("Could not %s the lock that marks %s as queued: %s", action, task_name, error)


def _on_revoked(sender: Any = None, request: Any = None, **_: object) -> None:
    """Frees the marker of a message that a worker drops because it was revoked or has expired."""
    if isinstance(sender, UniqueTask) and request is not None:
        sender._discard(*sender._ticket_of(request))


signals.task_revoked.connect(_on_revoked)
