"""Asks the result backend whether a task has ended."""

import logging
from typing import Any

from celery import states
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend

_log = logging.getLogger("lockd_client.celery")


def has_result(task: Any, task_id: str) -> bool:
    """Returns whether a call is known to have succeeded, failed or been revoked."""
    if isinstance(task.backend, DisabledBackend | RPCBackend):  # Reading an RPC result would consume it.
        return False
    try:
        return str(task.backend.get_state(task_id)) in states.READY_STATES
    except Exception as error:  # noqa: BLE001  # Each backend has its own errors.
        _log.warning("Could not read the state of %s[%s]: %s", task.name, task_id, error)
        return False


def may_have_failed(task: Any, task_id: str) -> bool:
    """Returns True unless the result backend confirms that a call has not failed."""
    try:
        return str(task.backend.get_state(task_id)) == str(states.FAILURE)
    except Exception:  # noqa: BLE001  # Each backend has its own errors.
        return True
