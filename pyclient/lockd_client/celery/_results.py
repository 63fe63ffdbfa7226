"""Asks the result backend whether a task has ended."""

import logging
from typing import Any

from celery import states
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend

_log = logging.getLogger("lockd_client.celery")


class _BackendError(Exception):
    """The result backend could not be read."""


def has_result(task: Any, task_id: str) -> bool:
    """Returns whether a call is known to have succeeded, failed or been revoked."""
    if isinstance(task.backend, DisabledBackend | RPCBackend):  # Reading an RPC result would consume it.
        return False
    try:
        return _state(task.backend, task_id) in states.READY_STATES
    except _BackendError as error:
        _log.warning("Could not read the state of %s[%s]: %s", task.name, task_id, error)
        return False


def may_have_failed(task: Any, task_id: str) -> bool:
    """Returns True unless the result backend confirms that a call has not failed."""
    try:
        return _state(task.backend, task_id) == str(states.FAILURE)
    except _BackendError:
        return True


def _state(backend: Any, task_id: str) -> str:
    try:
        return str(backend.get_state(task_id))
    except Exception as error:  # Each backend has its own errors.
        raise _BackendError(error) from error
