"""Tracks the requests of unique tasks that wait in a worker's main process, for their ETA or for a free process."""

import logging
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from lockd_client.celery._delivery import MESSAGE_ID, STAND_IN, stand_in_expiry

_log = logging.getLogger("lockd_client.celery")
_requests: weakref.WeakKeyDictionary[Any, weakref.WeakValueDictionary[str, Any]] = weakref.WeakKeyDictionary()
"""For each task, the latest request with each task ID that has arrived over the present connection to the broker."""


def note_received(request: Any) -> None:
    """Remembers a request for as long as the worker keeps it."""
    if request.task in _requests:
        _requests[request.task][request.id] = request


def waiting_requests(task_ids: list[str] | None) -> Iterator[Any]:
    """Yields the requests with these IDs, or with any ID, that have not been given to the pool.

    Each is looked up only when it is needed, so the worker may start tasks or reconnect between two of them.
    """
    for task in list(_requests):
        for task_id in list(_requests[task]) if task_ids is None else task_ids:
            request = _requests[task].get(task_id)
            if request is not None and _is_waiting(request):
                yield request


def dropping_stand_ins(task: Any, handle: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a message handler that drops a stand-in if the worker already has the message that it stands in for."""
    requests = _requests[task] = weakref.WeakValueDictionary()

    def handler(message: Any, body: Any, ack: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        headers = message.headers or {}
        if STAND_IN in headers and _covers(requests.get(headers["id"]), message):
            return ack(_log, task.app.pool.connection.connection_errors)
        return handle(message, body, ack, *args, **kwargs)

    return handler


def _covers(request: Any, message: Any) -> bool:
    if request is None or not _is_waiting(request) or (message.delivery_info or {}).get("redelivered"):
        return False
    headers = request.request_dict
    is_same = headers.get(MESSAGE_ID) == message.headers.get(MESSAGE_ID)
    may_be_revoked = headers.get("stamped_headers")  # Celery checks stamps only when the task is about to start.
    return is_same and not may_be_revoked and stand_in_expiry(headers) >= stand_in_expiry(message.headers)


def _is_waiting(request: Any) -> bool:
    is_in_pool = request._apply_result is not None  # noqa: SLF001 - Celery has no public sign of this
    return not is_in_pool and not request.time_start and not request.acknowledged
