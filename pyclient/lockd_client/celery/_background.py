"""Makes calls to lockd on behalf of a worker's main loop, which must never wait for them.

That loop also sends the worker's heartbeats, and a broker closes the connection of a worker that misses them.
"""

import logging
import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from typing import Any

THREADS = 4
"""Calls that overlap share the cluster's round trips and disk writes."""

_log = logging.getLogger("lockd_client.celery")


def submit(function: Callable[..., None], *args: Any) -> None:
    """Calls a function on another thread, and logs any exception that it raises."""
    _executor(os.getpid()).submit(function, *args).add_done_callback(_log_failure)


def drain(**_: object) -> None:
    """Waits for all submitted calls. A worker does this when it shuts down."""
    executor = _executor(os.getpid())
    _executor.cache_clear()
    executor.shutdown()


@cache
def _executor(_pid: int) -> ThreadPoolExecutor:
    """Returns the executor of a process. A forked child needs its own, because it inherits no threads."""
    return ThreadPoolExecutor(THREADS, "lockd-celery")


def _log_failure(future: Future[None]) -> None:
    if error := future.exception():
        _log.error("Could not tell lockd that a task has ended.", exc_info=error)
