"""Decides whether a delivery of a message runs now, runs later or is dropped.

A broker can deliver a message more than once. Each message therefore has a run record, which says "succeeded" once a
worker has handled it to the end, even if the task failed. The record's key is an ID of the message itself, because
retries and replacements share a task ID, and callers may reuse one.
"""

import logging
import os
import random
import secrets
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from celery import states
from celery.exceptions import Ignore, Reject, Retry, SoftTimeLimitExceeded
from kombu.exceptions import OperationalError

from lockd_client import (
    AlreadyDone,
    AttemptsExhausted,
    LimitReached,
    Lock,
    LockdError,
    LockTimeout,
    PermissionDenied,
    Unsupported,
)
from lockd_client._rpc.arguments import seconds
from lockd_client.celery._names import digest, fitted
from lockd_client.celery._results import has_result
from lockd_client.celery._versions import require_records
from lockd_client.celery.clients import TEMPORARY, get_client, prefix

MESSAGE_ID = "lockd_message"
"""The header that all copies of a message share. As an option of `apply_async()`, it sends a message again."""
IS_COPY = "lockd_copy"
"""The header that says that there may be other copies of the message."""
SERIALIZER = "lockd_serializer"
"""The header with the serializer that the caller chose, which Celery forgets when a message is published again."""
ID_LENGTH = 12
COPY_RECORD_TTL_S = 86_400.0
"""The record of a repeated message is kept for at least this long, so that slow repetitions come to an end too."""

_log = logging.getLogger("lockd_client.celery")

deliveries: "weakref.WeakKeyDictionary[Any, Delivery]" = weakref.WeakKeyDictionary()
"""The deliveries that this process is handling, by Celery's request object."""


def outgoing_headers(options: dict[str, Any], message_id: str | None) -> dict[str, Any]:
    """Returns the headers of a message that is sent again with its ID, or else of a new one."""
    headers = {**(options.get("headers") or {}), MESSAGE_ID: message_id or _new_id()}
    if message_id is None:
        headers.pop(IS_COPY, None)
    if options.get("serializer"):
        headers[SERIALIZER] = options["serializer"]
    return headers


def record_name(app: Any, task_id: str) -> str:
    return fitted(f"{prefix(app)}message/{task_id}")


class Delivery:
    """One delivery of a message to a worker."""

    def __init__(self, task: Any, request: Any) -> None:
        self.is_settled = False
        """Whether the task was started, was postponed, or was dropped as a copy."""
        self._task, self._request, self._client = task, weakref.proxy(request), get_client(task.app)
        self._label = f"{task.name}[{request.id}]"
        self._headers = request.headers or {}
        self._is_copy = bool(self._headers.get(IS_COPY) or (request.delivery_info or {}).get("redelivered"))
        self._record_ttl = seconds(task.record_ttl, "record_ttl")
        self._run: Lock | None = None

        # send_task() and older releases set no ID. On Redis, the delivery tag serves as one.
        given, tag = self._headers.get(MESSAGE_ID), (request.properties or {}).get("delivery_tag")
        content = [task.name, tag, request.retries, request.eta, request.origin, request.args, request.kwargs]
        self._message_id = given or digest([*content, request.replaced_task_nesting])[:ID_LENGTH]
        self._is_new = not (given or tag or self._is_copy)
        """Whether this is certainly the first delivery, so that any record belongs to another, equal message."""
        self._name = record_name(task.app, f"{request.id}/{request.hostname}" if self._is_broadcast() else request.id)

    @contextmanager
    def postponing(self) -> Iterator[None]:
        """Postpones the message if the block cannot get a lock."""
        try:
            yield
        except LockTimeout as error:
            self._postpone(error, keeps_state=self._is_handled_elsewhere())
        except (SoftTimeLimitExceeded, *TEMPORARY) as error:
            _log.warning("Postponing %s, because lockd did not grant its lock: %s", self._label, error)
            self._postpone(error, keeps_state=has_result(self._task, self._request.id))

    def start(self) -> None:
        """Counts an attempt to run the message, or raises the exception that ends this delivery."""
        task, request = self._task, self._request
        if self._record_ttl:
            with self.postponing():
                self._acquire_record()
        self.is_settled = True
        if type(task).track_started and not (task.ignore_result or request.ignore_result):
            details = {"pid": os.getpid(), "hostname": request.hostname}
            task.backend.store_result(request.id, details, states.STARTED, request=task.request)

    def finish(self, state: str | None) -> None:
        """Records how the delivery ended. The state is None if the process is exiting."""
        if self._run is None:
            return
        task = self._task
        acks_on_failure = not task.acks_late or getattr(task, "acks_on_failure", task.acks_on_failure_or_timeout)
        is_returned = state == states.REJECTED or (state == states.FAILURE and not acks_on_failure)
        try:
            self._run.release(succeeded=state is not None and not is_returned)
            if is_returned:  # The task has asked for another delivery, so this attempt does not count.
                self._client.forget_run(self._name, self._message_id)
        except LockdError as error:
            _log.warning("Could not record the end of %s, so a copy of its message may run: %s", self._label, error)

    def _acquire_record(self) -> None:
        task = self._task
        run = self._client.run_lock(
            self._name,
            self._message_id,
            keep=max(self._record_ttl, COPY_RECORD_TTL_S) if self._is_copy else self._record_ttl,
            attempts=task.run_attempts,
            ttl=task.lock_ttl,
            wait=0,
            reason=fitted(self._label),
        )
        if spec := run._holding.wants.run:
            spec.ends_with_block = False  # A base class may have opened a transaction, which ends before finish().
        try:
            require_records(self._client)
            self._run = run.__enter__()
        except (AlreadyDone, AttemptsExhausted) as error:
            if self._is_new:
                self._postpone(error, keeps_state=True)  # It comes back with an ID of its own.
            if isinstance(error, AlreadyDone):
                self._drop()
            _log.error(  # Celery logs the traceback.
                "Giving up on %s, whose process was killed in each of %s runs (run_attempts). Check its memory use, "
                "and that it takes less than the broker's acknowledgement timeout.",
                self._label,
                task.run_attempts,
            )
            raise
        except Unsupported:
            _log.debug("Running %s without a run record, which this cluster does not support.", self._label)
        except (LimitReached, PermissionDenied) as error:
            _log.warning("Running %s without a run record, so a copy of its message may run: %s", self._label, error)

    def _is_handled_elsewhere(self) -> bool:
        """Returns whether the task's state belongs to another copy. If that has finished, this one is dropped."""
        if self._record_ttl and not self._is_new:
            with suppress(LockdError, SoftTimeLimitExceeded):
                record = self._client.run_record(self._name, self._message_id)
                if record is not None and record.succeeded:
                    self._drop()
                return record is not None and record.running
        return has_result(self._task, self._request.id)

    def _drop(self) -> NoReturn:
        _log.info("Dropping a copy of the message of %s, which has already run.", self._label)
        self.is_settled = True
        raise Ignore

    def _postpone(self, cause: Exception, *, keeps_state: bool) -> NoReturn:
        """Publishes the message again with a delay, and ends this delivery."""
        delay = round(seconds(self._task.lock_retry_delay, "lock_retry_delay") * random.uniform(0.5, 1.5), 3)
        signature = self._task.signature_from_request(countdown=delay)
        signature.options[MESSAGE_ID] = _new_id() if self._is_new else self._message_id
        if self._is_copy:
            signature.set(headers={**(signature.options.get("headers") or {}), IS_COPY: True})
        if SERIALIZER in self._headers:
            signature.set(serializer=self._headers[SERIALIZER])
        try:
            signature.apply_async()
        except (OperationalError, SoftTimeLimitExceeded) as error:
            raise Reject(error, requeue=True) from error
        self.is_settled = True
        if keeps_state:
            _log.info("Looking at this copy of %s again in %ss: %s", self._label, delay, cause)
            raise Ignore
        raise Retry(f"Retry in {delay}s: {cause}", when=delay, sig=signature)

    def _is_broadcast(self) -> bool:
        """Returns whether the message is meant to run once on every worker."""
        name = (self._request.delivery_info or {}).get("exchange")
        exchanges = (queue.exchange for queue in self._task.app.amqp.queues.values())
        return any(each and each.name == name and each.type == "fanout" for each in exchanges)


def _new_id() -> str:
    return secrets.token_hex(ID_LENGTH // 2)
