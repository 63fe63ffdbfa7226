"""Logs the client's messages from a separate thread, so that a blocked logging handler delays no renewal."""

import atexit
import logging
import os
import weakref
from contextlib import suppress
from functools import partial

from lockd_client._runtime import greenlets
from lockd_client._runtime.callbacks import Callback, CallbackPool

FLUSH_S = 1.0
"""The time that the handlers get to catch up when a client is closed or the process ends."""
SLOW_STOP = "SLOW_STOP"
"""The reason of the warning that a break is still waiting for its holder."""

_logger = logging.getLogger("lockd_client")


def reason_of(record: logging.LogRecord) -> str:
    """Returns the reason of one of the client's warnings. Only those that a filter must recognise have one."""
    return getattr(record, "lockd_reason", "")


def is_wanted(level: int) -> bool:
    """Tells the poller whether to log, without `isEnabledFor()`, which takes a lock, or any method of a subclass."""
    return level >= min(logging.WARNING, logging.Logger.getEffectiveLevel(_logger))


class BackgroundLog:
    """Passes one client's messages to the logger in order. While a handler is stuck, only the newest ones are kept.

    Create it in a thread of the application, and again after a fork.
    """

    def __init__(self) -> None:
        self._changed = greenlets.threads().Condition()
        self._pool = CallbackPool(self._changed, "lockd-log", self._changed.notify_all)
        self._process = os.getpid()
        _ALL.add(self)

    def log(self, level: int, message: str, reason: str = "") -> None:
        """Logs a message without waiting for any handler. No thread is started for a detail that is not wanted."""
        if is_wanted(level):
            is_detail = level < logging.WARNING
            self.submit(partial(_log_detail, level, message) if is_detail else partial(_warn, level, message, reason))

    def submit(self, write: Callback) -> None:
        """Calls a function that logs, after those that were submitted before it."""
        with self._changed:
            self._pool.submit(write, self)

    def flush(self) -> None:
        """Waits up to FLUSH_S for the handlers to receive all messages."""
        if self._process == os.getpid():
            with self._changed:
                self._pool.start_thread()
                self._changed.wait_for(lambda: self._pool.is_idle, FLUSH_S)


def _warn(level: int, message: str, reason: str) -> None:
    """Logs a warning. This is a function of its own, because a full queue drops older calls of the same function."""
    _logger.log(level, "%s", message, extra={"lockd_reason": reason} if reason else None)


def _log_detail(level: int, message: str) -> None:
    """Logs a message below WARNING, or drops it if the program's logging code cannot run in this thread.

    A record factory or a filter may read a context variable that only the program's own threads have. A traceback for
    each connection would then be worse than the missing line.
    """
    with suppress(Exception):
        _logger.log(level, "%s", message)


_ALL: weakref.WeakSet[BackgroundLog] = weakref.WeakSet()


@atexit.register
def _flush_all() -> None:
    for log in list(_ALL):
        log.flush()
