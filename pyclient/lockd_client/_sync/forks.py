"""Makes blocking clients safe across `fork()`, by quiescing gRPC before the fork and resetting the client in the child.

gRPC survives a fork only if its fork support was enabled before it was imported, and no thread is inside a call.
Otherwise the child hangs, in the fork or in its first call, regardless of deadlines (tested with grpcio 1.85.1). So
`channels.py` enables that support. Before a fork, the client holds back new calls, waits briefly for those in flight,
and then breaks their connections, which the usual retries handle. The child creates its own channels.

A child whose parent could not be prepared in this way refuses all calls, instead of hanging in them.

Python discards exceptions from fork hooks, so signal handlers are deferred until the fork is over.
"""

import os
import sys
import time
import weakref
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

from lockd_client._runtime import greenlets, process
from lockd_client._runtime.signals import defer_signals, end_fork_hook
from lockd_client.clock import now
from lockd_client.errors import ForkError

if TYPE_CHECKING:
    from lockd_client._engine.engine import Engine

FORK_S = 1.0
"""A fork waits this long for the calls in flight to finish."""
STREAM_END_S = 0.1
"""A fork waits this long for the streams that it cancelled to end."""
DISCONNECT_WAIT_S = 1.0
"""A fork waits this long for calls to end after it has closed their channels."""
SETTLE_S = 0.03
"""A fork gives gRPC's internal threads, which cannot be observed, this long to clean up cancelled calls."""

_WITHOUT_HOOKS = (
    "This process was forked without Python's fork hooks while a client was connected, so gRPC does not work here. "
    "With uWSGI, set lazy-apps = true. Otherwise make the first call after the fork, or close that client before it."
)
_WITHOUT_SUPPORT = (
    "This process was forked while a client was connected and gRPC's fork support was off, so gRPC does not work here. "
    "Set GRPC_ENABLE_FORK_SUPPORT=1, or use multiprocessing's 'spawn' or 'forkserver' start method."
)
_IN_SUBINTERPRETER = (
    "mod_wsgi runs this application in a sub-interpreter, where gRPC deadlocks before Python 3.12. Add "
    "WSGIApplicationGroup %{GLOBAL} to Apache's configuration."
)


class Forkable(ABC):
    """A base class of the blocking transport that prepares it for a fork. The transport initializes the fields."""

    _engine: "Engine"
    _threads: Any
    _mutex: Any
    _changed: Any
    _unary: dict[int, Any]
    _busy: int
    _was_used: bool

    @abstractmethod
    def locked_engine(self) -> AbstractContextManager["Engine"]: ...

    @abstractmethod
    def close_channels(self) -> None: ...

    @abstractmethod
    def reset_after_fork(self) -> None:
        """Discards the parent's connections, calls and leases in a forked child."""

    @property
    def is_closed(self) -> bool:
        return self._engine.is_closed

    def pause(self) -> None:
        """Makes new calls wait until the fork is over."""
        with self._mutex:
            self._engine.pause()

    def drain(self, timeout: float) -> None:
        """Waits up to `timeout` seconds for the calls in flight, and then breaks their connections."""
        with self._mutex:
            self._changed.wait_for(lambda: self._engine.is_quiet, timeout)
        with self.locked_engine() as engine:
            engine.disconnect(now())
        if not self._wait_until_idle(STREAM_END_S):
            self.close_channels()
            self._wait_until_idle(DISCONNECT_WAIT_S)

    def _wait_until_idle(self, seconds: float) -> bool:
        """Waits up to `seconds` until no thread is inside gRPC, and returns whether that happened."""
        with self._mutex:
            rests = not self._unary and self._changed.wait_for(lambda: self._busy == 0, seconds)
        if rests and self._was_used:
            self._was_used = False
            self._threads.Event().wait(SETTLE_S)
        return rests

    def freeze(self) -> None:
        """Locks the transport, so that no other thread changes it until `thaw()` is called."""
        self._mutex.acquire()

    def thaw(self) -> None:
        """Unlocks the transport and resumes its calls in the parent after a fork."""
        self._mutex.release()
        with self.locked_engine() as engine:
            engine.resume(now())
            self._changed.notify_all()


class _Forks:
    """Runs the fork hooks for all blocking clients in this process."""

    def __init__(self) -> None:
        self.members: weakref.WeakSet[Forkable] = weakref.WeakSet()
        self.unused: weakref.WeakSet[Forkable] = weakref.WeakSet()  # clients without a channel yet
        self._one = greenlets.threads().Lock()  # allows one fork at a time
        self.registering = greenlets.threads().RLock()
        self._frozen: list[Forkable] = []
        self.problem = ""  # why gRPC does not work in this process

    def before(self) -> None:
        defer_signals.__enter__()
        self._one.acquire()
        with self.registering:
            self._frozen = [*self.members, *self.unused]  # A background thread may be about to connect an unused one.
        for member in self._frozen:
            member.pause()
        end = time.monotonic() + FORK_S
        for member in self._frozen:
            member.drain(max(0.0, end - time.monotonic()))
        for member in self._frozen:
            member.freeze()

    def in_parent(self) -> None:
        frozen, self._frozen = self._frozen, []
        for member in frozen:
            member.thaw()
        self._one.release()
        defer_signals.exit_and_resend()

    def in_child(self) -> None:
        if not all(member.is_closed for member in self.members):
            if not self._frozen:
                disable_grpc(_WITHOUT_HOOKS)
            elif os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower() in ("0", "false", "no"):
                disable_grpc(_WITHOUT_SUPPORT)
        self._one = greenlets.threads().Lock()
        self.registering = greenlets.threads().RLock()
        self._frozen = []
        self.unused.update(self.members)
        self.members.clear()
        for member in list(self.unused):
            member.reset_after_fork()


_FORKS = _Forks()
if sys.version_info < (3, 12) and getattr(sys.modules.get("mod_wsgi"), "application_group", False):
    _FORKS.problem = _IN_SUBINTERPRETER
process.after_fork(_FORKS.in_child)
_kept: list[object] = []


def disable_grpc(problem: str) -> None:
    """Makes all calls in this process and its children fail with this explanation."""
    _FORKS.problem = _FORKS.problem or problem


def check_usable() -> None:
    """Notices a fork, and raises ForkError if gRPC does not work in this process."""
    process.notice_fork()
    if _FORKS.problem:
        raise ForkError(_FORKS.problem)


def begin(member: Forkable) -> None:
    """Registers a new client, so that a forked child does not reuse its request ids even if it has never connected."""
    with _FORKS.registering:
        _FORKS.unused.add(member)


def join(member: Forkable, channel: object) -> None:
    """Notes that a client has created a gRPC channel, which a child can only survive if the fork hooks have run."""
    with _FORKS.registering:
        _FORKS.members.add(member)
        _FORKS.unused.discard(member)
    register_hooks(channel)


def register_hooks(channel: object) -> None:
    """Makes every later fork quiesce the clients first.

    Call this after creating a channel. gRPC has by then registered its own fork handler, which stops its threads, and
    the handler that was registered last runs first. The first channel is kept forever, open or closed: when the last
    channel is freed, gRPC shuts down in a background thread, and a child forked during that would hang.
    """
    with _FORKS.registering:
        if not _kept and hasattr(os, "register_at_fork"):
            os.register_at_fork(before=_FORKS.before, after_in_parent=_FORKS.in_parent)
            os.register_at_fork(after_in_parent=end_fork_hook)
            _kept.append(channel)
