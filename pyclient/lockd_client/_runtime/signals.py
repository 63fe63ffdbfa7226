"""Defers signal handlers that may raise, such as Ctrl-C's, while the main thread updates the client's state.

Python can run a handler between any two instructions: halfway through a queue update, or after a lock was granted but
before the caller knows. So the main thread defers handlers, and runs them only where it waits. Python has no way to
block handlers, so they are temporarily replaced by one that records the signal.

SIG_DFL, SIG_IGN and other threads are not affected. Each signal keeps its C-level handler and its flags.
"""

import math
import os
import signal
import sys
import threading

# The wrappers in `signal` look up each handler in an enum, which is ten times slower.
from _signal import getsignal  # type: ignore[import-not-found]  # it has no stub
from _signal import signal as set_handler
from collections.abc import Callable
from operator import methodcaller
from types import FrameType
from typing import Any

from lockd_client._runtime import dispositions
from lockd_client._runtime.greenlets import WaitLock

Handler = Callable[[int, FrameType | None], Any]

POLL_S = 0.5
"""The longest delay of a signal handler while the main thread waits."""
BRIEF_WAIT_S = 0.01
"""Handlers stay deferred for this long into a wait. Most responses arrive sooner, which saves two of four swaps."""

# Each of these signals adds a check to every call. Handlers of other signals must not raise or call the client.
_NAMES = (
    *("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGBREAK", "SIGUSR1", "SIGUSR2", "SIGCHLD", "SIGTSTP", "SIGCONT"),
    *("SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU"),
)
# uWSGI stops and reloads its workers with C-level handlers for these, which Python does not know of and would replace.
_TAKEN = ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(sys.modules.get("uwsgi"), "opt") else ()
_SIGNALS = tuple(int(getattr(signal, name)) for name in _NAMES if hasattr(signal, name) and name not in _TAKEN)


class _SignalDeferral:
    """A re-entrant context manager that defers signal handlers. It does nothing outside the main thread."""

    def __init__(self) -> None:
        self._depth = 0
        self._main_thread: int | None = None  # its ID, as of the outermost entry
        self._handlers: dict[int, tuple[Handler, object]] = {}  # each with its signal's disposition
        self._pending: dict[int, FrameType | None] = {}
        self._raised: list[BaseException] = []

    def __enter__(self) -> None:
        if self._depth == 0:
            self._main_thread = threading.main_thread().ident  # A fork or gevent can change it.
        if threading.get_ident() == self._main_thread:
            if self._depth == 0:
                self._install()
            self._depth += 1

    def __exit__(self, *_: object) -> None:
        if threading.get_ident() == self._main_thread:
            self._depth = max(0, self._depth - 1)
            if self._depth == 0:
                self._restore()

    def wait[T](self, blocks: Callable[..., T], *arguments: Any) -> T:
        """Calls a blocking function with signal handlers enabled, and returns its result.

        If a handler raises, the caller cannot know how far the function got.
        """
        if not self._depth or threading.get_ident() != self._main_thread:
            return blocks(*arguments)
        depth, self._depth = self._depth, 0
        try:
            try:
                self._restore()
                return blocks(*arguments)
            finally:
                self._install()
        except BaseException:
            self._install()  # a handler may have raised just before the previous call
            raise
        finally:
            self._depth = depth

    def acquire(self, lock: WaitLock, timeout: float = math.inf) -> bool:
        """Acquires a lock, and runs signal handlers within BRIEF_WAIT_S. Returns False after `timeout` seconds."""
        is_native = type(lock).__module__ == "_thread"  # Other greenlets must find their handlers in place.
        is_main = threading.get_ident() == self._main_thread
        if is_native and is_main and timeout > BRIEF_WAIT_S and not self._pending:
            if lock.acquire(timeout=BRIEF_WAIT_S):
                return self.wait(lambda: True) if self._pending else True
            timeout -= BRIEF_WAIT_S
        return self.wait(_acquire, lock, timeout)

    def _install(self) -> None:
        """Replaces the signal handlers with `_record()`.

        If one raises during this, `_restore()` re-raises that later.
        """
        try:
            for number in _SIGNALS:
                handler = getsignal(number)
                if callable(handler) and handler != self._record:
                    disposition = dispositions.save(number)
                    self._handlers[number] = handler, disposition
                    _replace(number, self._record, disposition)
        except ValueError:  # a subinterpreter, which gets no signals
            self._handlers.clear()
        except BaseException as error:  # noqa: BLE001  # raised by a signal handler
            self._raised.append(error)
            self._install()

    def _restore(self) -> None:
        """Restores the original handlers, runs those whose signals arrived, and raises the first exception
        from them.
        """
        while self._handlers:
            try:
                for number, original in list(self._handlers.items()):
                    _replace(number, *original)
                    self._handlers.pop(number, None)
            except BaseException as error:  # noqa: BLE001  # from a handler; the others must still be restored
                self._raised.append(error)
        while self._pending:
            number = next(iter(self._pending))
            frame = self._pending.pop(number)
            handler = getsignal(number)
            try:
                if callable(handler):
                    handler(number, frame)
            except BaseException as error:  # noqa: BLE001  # every pending handler must still run
                self._raised.append(error)
        if self._raised:
            raised, self._raised = self._raised, []
            raise raised[0]

    def reset_after_fork(self) -> None:
        """Restores the handlers in a child that was forked by a thread other than the main one."""
        for number, original in self._handlers.items():
            _replace(number, *original)
        self.__init__()  # type: ignore[misc]  # resets all fields

    def _record(self, number: int, frame: FrameType | None) -> None:
        self._pending.setdefault(number, frame)


def _replace(number: int, handler: Handler, disposition: object) -> None:
    """Replaces a signal's Python handler, and undoes the side effects of that."""
    set_handler(number, handler)
    if getsignal(number) is handler:  # Otherwise the handler has just run, and installed another one.
        dispositions.restore(number, disposition)


is_held_by_caller: Callable[[threading.RLock], bool] = methodcaller("_is_owned")  # threading.Condition uses it too
"""Returns whether the calling thread holds a mutex."""


def check_not_reentered(mutex: threading.RLock) -> None:
    """Raises RuntimeError if the calling thread already holds the mutex.

    That happens if a finalizer or a signal handler calls the client in the middle of an update.
    """
    if is_held_by_caller(mutex):
        raise RuntimeError("a finalizer or a signal handler called the client while it was updating its state")


def _acquire(lock: WaitLock, timeout: float) -> bool:
    """Acquires a lock. The main thread wakes periodically, since a signal just before it blocks would not wake it."""
    if threading.get_ident() != threading.main_thread().ident:
        return lock.acquire(timeout=timeout if timeout < threading.TIMEOUT_MAX else -1)
    while timeout > POLL_S:
        if lock.acquire(timeout=POLL_S):
            return True
        timeout -= POLL_S
    return lock.acquire(timeout=timeout)


defer_signals = _SignalDeferral()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=defer_signals.reset_after_fork)
