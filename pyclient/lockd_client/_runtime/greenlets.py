"""gevent and eventlet, which put greenlets in the place of threads.

gRPC waits inside C, where no greenlet can take over: with a patched `threading` the first call would never end.

gevent: gRPC has a mode for it, in which it waits in gevent's own threads. All else of the client runs in greenlets.

eventlet: gRPC has no such mode. So gRPC and the client's background work use real threads, from the `threading` module
as it was before it was patched. Greenlets wait for them at a gate that lets others run. What users see of the client,
such as callbacks and `Lock.lost`, stays in greenlets.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from types import ModuleType
from typing import Any, Protocol, TypeVar

T = TypeVar("T")

POLL_S = 0.5  # how late eventlet may notice a callback after a fork: a child can take the parent's wake-ups

# Where gRPC's client side looks for `threading`.
_GRPC_MODULES = ("_cython.cygrpc", "_channel", "_observability", "_plugin_wrapping", "_simple_stubs", "_utilities")
_NEEDED = ("_cython.cygrpc", "_channel")


class WaitLock(Protocol):
    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Waits until it is open, and closes it. False where it was not open by then."""

    def release(self) -> None:
        """Opens it. In any thread."""


def threads() -> Any:
    """A `threading` module whose threads and locks are the operating system's, unless gevent patched it."""
    patcher = _eventlet()
    return threading if patcher is None else patcher.original("threading")


def lock_factory() -> Callable[[], WaitLock]:
    """What makes gates, open ones, for the thread or greenlet that calls it to wait at."""
    return threading.Lock if _eventlet() is None else _GreenLock


def callback_runner() -> Callable[[Callable[[], object]], object]:
    """What calls a callback of users', in whichever thread that is wanted. With eventlet it runs in a greenlet of the
    thread that asks for this now. What the callback raises is reported, as of a thread that ends so.
    """
    return _call if _eventlet() is None else _dispatcher().submit


def run_blocking(function: Callable[[], T]) -> T:
    """What it returns or raises. It may wait inside gRPC; other greenlets run meanwhile."""
    if _eventlet() is None:
        return function()
    done, results, errors = _GreenLock(), list[T](), list[BaseException]()
    done.acquire()

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:  # noqa: BLE001  # it is raised where it was called from
            errors.append(error)
        finally:
            done.release()

    threads().Thread(target=run, name="lockd-aside", daemon=True).start()
    done.acquire()
    if errors:
        raise errors[0]
    return results[0]


def prepare_grpc() -> None:
    """Before a blocking client makes its first channel. Raises RuntimeError where gRPC would hang."""
    if _is_gevent():
        import_module("grpc.experimental.gevent").init_gevent()
    elif _eventlet() is not None:
        native = threads()
        for name in _GRPC_MODULES:
            module: Any = _import(f"grpc.{name}")
            if hasattr(module, "threading"):
                module.threading = native
            elif name in _NEEDED:
                raise RuntimeError(
                    "this version of grpcio does not work if eventlet has patched threads: use another version, or "
                    "call eventlet.monkey_patch(thread=False)"
                )


def check_asyncio_usable() -> None:
    """Raises RuntimeError where the asyncio client would hang."""
    if _is_gevent() or _eventlet() is not None:
        raise RuntimeError(
            "AsyncLockdClient does not work if gevent or eventlet has patched threads: use LockdClient, which "
            "lets other greenlets run while it waits"
        )


def _import(name: str) -> ModuleType | None:
    try:
        return import_module(name)
    except ImportError:
        return None


def _is_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _eventlet() -> Any:
    """Its patcher, where it has patched threads."""
    patcher: ModuleType | None = sys.modules.get("eventlet.patcher")
    return patcher if patcher is not None and patcher.is_monkey_patched("thread") else None


def _call(callback: Callable[[], object]) -> None:
    try:
        callback()
    except BaseException as error:  # noqa: BLE001  # a user's, sys.exit() too; it must not end the renewals
        thread = threading.current_thread()
        threading.excepthook(threading.ExceptHookArgs((type(error), error, error.__traceback__, thread)))


class _GreenLock:
    def __init__(self) -> None:
        lock = threading.Lock()
        self.acquire = lock.acquire
        self._open = lock.release
        self._dispatcher = _dispatcher()

    def release(self) -> None:
        self._dispatcher.submit(self._open)


class _Dispatcher:
    """By it other threads leave callbacks to a thread of eventlet's, which runs each in a greenlet."""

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
        with suppress(BlockingIOError):  # it is full of such, and will be read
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
                self._eventlet.spawn_n(_call, self._callbacks.popleft())


_dispatchers: Any = None  # by thread


def _dispatcher() -> _Dispatcher:
    """The calling thread's."""
    global _dispatchers
    if _dispatchers is None:
        _dispatchers = threads().local()
    wakeup: _Dispatcher | None = getattr(_dispatchers, "bell", None)
    if wakeup is None or wakeup.process != os.getpid():
        wakeup = _dispatchers.wakeup = _Dispatcher()
    return wakeup
