"""Makes the blocking client work under gevent and eventlet, which replace threads with greenlets.

Under gevent, the whole client runs in greenlets, including the poller's thread.

Under eventlet, the poller has a native thread from the unpatched `threading` module, so that a greenlet which blocks
does not stop the renewals. Greenlets wait for that thread on a lock that yields. Everything that users see, such as
callbacks and `Lock.lost`, stays in greenlets.
"""

import _thread
import os
import selectors
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from typing import Any, Protocol

POLL_S = 0.5
"""The longest delay of a callback under eventlet after a fork, when a child may consume the parent's wake-ups."""


class WaitLock(Protocol):
    """A lock on which a thread or greenlet waits until another thread releases it."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquires the lock. Returns False if that takes longer than `timeout` seconds."""

    def release(self) -> None:
        """Releases the lock. Any thread may call this."""


def threads() -> Any:
    """Returns the `threading` module to use internally, which under eventlet is the unpatched one."""
    patcher = _eventlet()
    return threading if patcher is None else patcher.original("threading")


def sockets() -> Any:
    """Returns the `socket` module to use internally, which under eventlet is the unpatched one."""
    patcher = _eventlet("socket")
    return socket if patcher is None else patcher.original("socket")


def native_selector() -> selectors.BaseSelector:
    """Returns a new selector of the system's best kind, whose wait blocks the native thread."""
    monkey = _gevent("selectors")
    kind: Any = selectors.DefaultSelector if monkey is None else monkey.get_original("selectors", "DefaultSelector")
    if (patcher := _eventlet("select")) is not None:  # Each copy of `selectors` that eventlet offers is green.
        imports = patcher.SysModulesSaver(["select"])
        try:
            sys.modules["select"] = patcher.original("select")
            kind = import_module("runpy").run_module("selectors")["DefaultSelector"]
        finally:
            imports.restore()
    selector: selectors.BaseSelector = kind()
    return selector


def thread_selector() -> selectors.BaseSelector:
    """Returns a new selector on which a thread from `threads()` can wait."""
    return import_module("gevent.selectors").GeventSelector() if is_gevent() else native_selector()


def start_thread(target: Callable[[], object], name: str) -> None:
    """Starts a daemon thread, without the caller's context, which may refer to a lock and so keep its client alive.

    Under gevent, `Thread.start()` would let other greenlets run. The caller's mutex does not keep them out if it was
    created before the patching, as it is with gunicorn's --preload.
    """
    if is_gevent():
        import_module("gevent").spawn(target)
    else:
        Context().run(threads().Thread(target=target, name=name, daemon=True).start)


def start_native_thread(target: Callable[[], object]) -> None:
    """Starts a daemon thread that `threading` and gevent do not know of, whether they are patched earlier or later."""
    start = _thread.start_new_thread
    if (monkey := _gevent("_thread")) is not None:
        start = monkey.get_original("_thread", "start_new_thread")
    elif (patcher := _eventlet()) is not None:
        start = patcher.original("_thread").start_new_thread
    start(target, ())


def new_wait_lock() -> WaitLock:
    """Returns a locked WaitLock for the calling thread or greenlet."""
    lock = threading.Lock() if _eventlet() is None else _GreenLock()
    lock.acquire()
    return lock


def spawner(name: str) -> Callable[[Callable[[], object]], object]:
    """Returns a function that any thread can use to start a daemon thread for the application's code.

    Under eventlet, it starts a greenlet of the thread that called `spawner()`.
    """
    return partial(start_thread, name=name) if _eventlet() is None else _dispatcher().submit


def call_and_report(callback: Callable[[], object]) -> None:
    """Calls a function and passes its exception, if any, to `threading.excepthook`. This never raises."""
    try:
        callback()
    except BaseException as error:  # noqa: BLE001  # even sys.exit() in a callback must not stop the later ones
        report(error)


def report(error: BaseException) -> None:
    """Passes an exception to `threading.excepthook`. This never raises."""
    _report(threading.excepthook, error)


def _report(hook: Callable[[Any], object], error: BaseException) -> None:
    try:
        hook(threading.ExceptHookArgs((type(error), error, error.__traceback__, threading.current_thread())))
    except BaseException as failure:  # noqa: BLE001  # the application's hook is faulty, so Python's own reports that
        if hook is not threading.__excepthook__:
            _report(threading.__excepthook__, failure)


def check_asyncio_usable() -> None:
    """Raises RuntimeError if gevent or eventlet has patched threads, because the asyncio client would hang."""
    if any(patches()):
        raise RuntimeError(
            "AsyncLockdClient does not work if gevent or eventlet has patched threads: use LockdClient, which "
            "lets other greenlets run while it waits"
        )


def patches() -> tuple[bool, bool]:
    """Returns whether gevent has patched threads, and whether eventlet has."""
    return is_gevent(), _eventlet() is not None


def is_gevent() -> bool:
    """Returns whether gevent has patched threads."""
    return _gevent() is not None


def _gevent(module: str = "threading") -> Any:
    """Returns gevent's monkey module if it has patched the module with this name, or else None."""
    monkey: Any = sys.modules.get("gevent.monkey")  # Another thread may still be importing it.
    return monkey if hasattr(monkey, "is_module_patched") and monkey.is_module_patched(module) else None


def _eventlet(module: str = "thread") -> Any:
    """Returns eventlet's patcher module if it has patched the module with this name, or else None."""
    patcher: Any = sys.modules.get("eventlet.patcher")  # Another thread may still be importing it.
    return patcher if hasattr(patcher, "is_monkey_patched") and patcher.is_monkey_patched(module) else None


class _GreenLock:
    """A WaitLock for eventlet, on which a greenlet waits and which a native thread can release."""

    def __init__(self) -> None:
        lock = threading.Lock()
        self.acquire = lock.acquire
        self._open = lock.release
        self._dispatcher = _dispatcher()

    def release(self) -> None:
        self._dispatcher.submit(self._open)


class _Dispatcher:
    """Passes callbacks from native threads to an eventlet thread, which runs each of them in a greenlet."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self._eventlet: Any = import_module("eventlet")
        self._hubs: Any = import_module("eventlet.hubs")
        self._os: Any = self._eventlet.patcher.original("os")
        self._callbacks: deque[Callable[[], object]] = deque()
        self._reading, self._writing = os.pipe()
        os.set_blocking(self._reading, False)
        os.set_blocking(self._writing, False)
        self._eventlet.spawn_n(self._run)

    def submit(self, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)
        with suppress(BlockingIOError):  # the pipe is full, so a wake-up is already pending
            self._os.write(self._writing, b"\0")

    def _run(self) -> None:
        while True:
            with suppress(TimeoutError):
                self._hubs.trampoline(self._reading, read=True, timeout=POLL_S, timeout_exc=TimeoutError)
            if self.process != os.getpid():
                return
            with suppress(BlockingIOError):
                self._os.read(self._reading, 4096)
            while self._callbacks:
                self._eventlet.spawn_n(call_and_report, self._callbacks.popleft())


_dispatchers: Any = None  # thread-local


def _dispatcher() -> _Dispatcher:
    """Returns the dispatcher of the calling thread, and creates it if necessary."""
    global _dispatchers
    if _dispatchers is None:
        _dispatchers = threads().local()
    wakeup: _Dispatcher | None = getattr(_dispatchers, "wakeup", None)
    if wakeup is None or wakeup.process != os.getpid():
        wakeup = _dispatchers.wakeup = _Dispatcher()
    return wakeup
