"""Notices that the client is running in a new process, whether or not Python's fork hooks have run.

Servers such as uWSGI fork from C and skip the hooks. A child that kept its parent's request ids would be taken for a
retry, and be told that it holds another worker's lock. So every entry point calls `notice_fork()`, which compares
process IDs. The fork hook does only what cannot wait for that, because each page that a child touches must be copied.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from lockd_client._runtime import greenlets

monotonic: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if hasattr(time, "clock_gettime") else partial(time.monotonic)
)
"""The clock of the client's timers. freezegun would replace a plain reference to `time.monotonic`, and stop them."""

_pid = os.getpid()
_resetting_pid = _hooked_pid = 0
_resets: list[Callable[[], object]] = []
_late_resets: list[Callable[[], object]] = []
_guards: dict[int, Any] = {}  # Each process has its own lock, because an inherited one may be held.
_exit_hooks: dict[tuple[int, Callable[[], object]], Any] = {}


def after_fork(reset: Callable[[], object]) -> None:
    """Registers a function that discards the parent's state in a child. Such functions run in order of registration."""
    _resets.append(reset)


def after_fork_for_each[T](objects: Iterable[T], reset: Callable[[T], object], *, can_wait: bool = False) -> None:
    """Registers a function for each of the objects that a child inherits. If it `can_wait`, the fork hook skips it."""
    (_late_resets if can_wait else _resets).append(lambda: [reset(each) for each in list(objects)])


def at_worker_exit(function: Callable[[], object]) -> None:
    """Registers a function, once, for the end of a `multiprocessing` or Celery worker, which skips `atexit`."""
    finalize = getattr(sys.modules.get("multiprocessing.util"), "Finalize", None)
    key = os.getpid(), function
    if finalize is not None and not (key in _exit_hooks and _exit_hooks[key].still_active()):
        _exit_hooks[key] = finalize(None, function, exitpriority=0)
        if signals := sys.modules.get("celery.signals"):
            signals.worker_process_shutdown.connect(lambda **_: function(), weak=False)


def notice_fork() -> None:
    """Discards the parent's state if this is the first call in a new process."""
    if os.getpid() != _pid:
        _reset(is_hook=False)


def _reset(*, is_hook: bool) -> None:
    global _pid, _resetting_pid, _hooked_pid
    pid = os.getpid()
    with _guards.setdefault(pid, greenlets.threads().RLock()):
        if pid in (_pid, _resetting_pid):  # Another thread was first, or one of the functions has read the clock.
            return
        _resetting_pid = pid
        try:
            for reset in _resets if pid != _hooked_pid else ():
                reset()
            _hooked_pid = pid
            if not is_hook:
                for reset in _late_resets:
                    reset()
                _pid = pid
        finally:
            _resetting_pid = 0


def _in_child() -> None:
    """Resets the state in any case, because a child in a new PID namespace can have the ID that its parent had."""
    global _pid, _hooked_pid
    _pid = _hooked_pid = 0
    _reset(is_hook=True)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
