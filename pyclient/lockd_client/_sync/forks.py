"""Makes clients safe across `fork()`, by quiescing gRPC before the fork and resetting the client in the child.

gRPC survives a fork only if its fork support was enabled before it was imported, and no thread is inside a call.
Otherwise the child hangs, in the fork or in its first call, regardless of deadlines (tested with grpcio 1.85.1). So
`channels.py` enables that support. Before a fork, the client holds back new calls, waits briefly for those in flight,
and then breaks their connections, which the usual retries handle. The child creates its own channels.

Forks that come faster than a reconnect would let nothing through, not even renewals. So after each second of them, the
next fork first lets the clients catch up.

A child whose parent could not be prepared in this way refuses all calls, instead of hanging in them.

Python discards exceptions from fork hooks, so signal handlers are deferred until the fork is over.
"""

import math
import os
import sys
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

from lockd_client._rpc import calls, channels
from lockd_client._runtime import greenlets, process
from lockd_client._runtime.signals import defer_signals, end_fork_hook
from lockd_client._sync.grpc_shutdown import OpenChannels
from lockd_client.clock import now
from lockd_client.errors import ForkError

if TYPE_CHECKING:
    from lockd_client._engine.engine import Engine
    from lockd_client._engine.operation import Operation

FORK_S = 1.0
"""A fork waits this long for the calls in flight to finish."""
SERIES_S = 1.0
"""Forks form a series if they are at most this far apart. Clients catch up whenever it has lasted this long."""
CATCH_UP_S = 1.0
"""A fork waits this long for the clients to catch up."""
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
    _mutex: Any
    _changed: Any
    _unary: dict[int, Any]
    _busy: int
    _may_read: bool
    """Whether a thread may read from an open call. A fork forbids that later than it forbids new calls."""
    was_used: bool
    """Whether a gRPC call has been made since the last fork."""
    was_interrupted = False
    """Whether a fork has broken off a call that the engine does not know, such as a watch, since the last catch-up."""
    _is_catching_up = False

    @abstractmethod
    def locked_engine(self) -> AbstractContextManager["Engine"]: ...

    @abstractmethod
    def break_off_calls(self) -> None: ...

    @abstractmethod
    def reset_after_fork(self) -> None:
        """Discards the parent's connections, calls and leases in a forked child."""

    @property
    def is_closed(self) -> bool:
        return self._engine.is_closed

    def start_catching_up(self) -> "Operation | None":
        """Makes a Status call if the client has work, so that it connects at once and gets its notices."""
        with self.locked_engine() as engine:
            if engine.is_closed or not (engine.unfinished or engine.leases or self.was_interrupted):
                return None
            return engine.submit(calls.status(), lambda _: None, now())

    def finish_catching_up(self, status: "Operation", timeout: float) -> None:
        """Waits up to `timeout` seconds until a node has answered or queued `status` and all earlier calls.

        A client with a watch takes all that time, because the watch reconnects by itself.
        """

        def has_caught_up() -> bool:
            return not self.was_interrupted and all(each.result is not None or each.is_parked for each in awaited)

        with self.locked_engine() as engine:
            awaited = [operation for operation in engine.unfinished if operation.began <= status.began]
            self._is_catching_up = True
            self._changed.wait_for(has_caught_up, timeout)
            self._is_catching_up = self.was_interrupted = False
            if status.result is None:
                engine.leave_silent_node(status.began, now())
                engine.abandon(status, now())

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

    def wait_until_idle(self, seconds: float) -> bool:
        """Waits up to `seconds` until no thread is inside gRPC, and returns whether that happened."""
        with self._mutex:
            return not self._unary and bool(self._changed.wait_for(lambda: self._busy == 0, seconds))

    def pause_reads(self, seconds: float) -> bool:
        """Waits up to `seconds` for all threads to leave gRPC, and then pauses reads until the fork is over.

        Returns whether the threads have left. Pausing before the wait would make a watch that is between two reads look
        unread, so it would stay open.
        """
        with self._mutex:
            is_idle = self.wait_until_idle(seconds)
            self._may_read = False
            return is_idle

    def freeze(self, timeout: float) -> None:
        """Locks the transport until `thaw()`. It waits up to `timeout` seconds for a thread that is ending a watch."""
        self._mutex.acquire()
        self._changed.wait_for(lambda: self._busy == 0, timeout)

    def thaw(self) -> None:
        """Unlocks the transport in the parent after a fork."""
        self._mutex.release()

    def resume(self) -> None:
        """Sends the calls that have waited for the fork."""
        with self.locked_engine() as engine:
            engine.resume(now())
            self._may_read = True
            self._changed.notify_all()


class _Forks:
    """Runs the fork hooks for all blocking transports in this process."""

    def __init__(self) -> None:
        self.members: weakref.WeakSet[Forkable] = weakref.WeakSet()
        self.unused: weakref.WeakSet[Forkable] = weakref.WeakSet()  # clients without a channel yet
        self.open_channels = OpenChannels()
        self._one = greenlets.threads().Lock()  # allows one fork at a time
        self.registering = greenlets.threads().RLock()
        self._frozen: list[Forkable] = []
        self.paused: list[Forkable] | None = None  # during a fork: the frozen clients, and those created since
        self._series_began = self._last_ended = -math.inf
        self.problem = ""  # why gRPC does not work in this process

    def before(self) -> None:
        defer_signals.__enter__()
        self._one.acquire()

        began = time.monotonic()
        if began - self._last_ended > SERIES_S:
            self._series_began = began
        elif began - self._series_began >= SERIES_S:
            _catch_up(self._all())
            self._series_began = time.monotonic()

        with self.registering:
            self._frozen = self._all()
            self.paused = self._frozen.copy()
        _quiesce(self._frozen)
        left = _countdown(STREAM_END_S)
        for member in self._frozen:
            member.freeze(left())
        self.open_channels.wait_for_shutdown()

    def _all(self) -> list[Forkable]:
        with self.registering:
            return [*self.members, *self.unused]  # A background thread may be about to connect an unused one.

    def in_parent(self) -> None:
        frozen, self._frozen = self._frozen, []
        for member in frozen:
            member.thaw()
        with self.registering:
            paused, self.paused = self.paused, None
        for member in paused or ():
            member.resume()

        self._last_ended = time.monotonic()
        self._one.release()
        defer_signals.exit_and_resend()

    def in_child(self) -> None:
        if not all(member.is_closed for member in self.members):
            if self.paused is None:
                disable_grpc(_WITHOUT_HOOKS)
            elif not channels.HAS_FORK_SUPPORT:
                disable_grpc(_WITHOUT_SUPPORT)
        self.open_channels = OpenChannels()
        self._one = greenlets.threads().Lock()
        self.registering = greenlets.threads().RLock()
        self._frozen = []
        self.paused = None
        self._series_began = self._last_ended = -math.inf
        self.unused.update(self.members)
        self.members.clear()
        for member in list(self.unused):
            member.reset_after_fork()


def _catch_up(members: list[Forkable]) -> None:
    """Lets all clients reconnect and make the calls that earlier forks have held up."""
    left = _countdown(CATCH_UP_S)
    statuses = [member.start_catching_up() for member in members]
    for member, status in zip(members, statuses, strict=True):
        if status is not None:
            member.finish_catching_up(status, left())


def _quiesce(members: list[Forkable]) -> None:
    """Gets all threads out of gRPC. The clients share each time limit, so that many take little longer than one.

    A watch that no thread is reading stays open, although gRPC then delays the fork by up to a second. If it were
    closed, the nodes might discard its next events before the program reads again. It is closed only if its
    client has another call to break off.
    """
    for member in members:
        member.pause()
    left = _countdown(FORK_S)
    for member in members:
        member.drain(left())

    left = _countdown(STREAM_END_S)
    busy = [member for member in members if not member.pause_reads(left())]
    for member in busy:
        member.was_interrupted = True
        member.break_off_calls()
    left = _countdown(DISCONNECT_WAIT_S)
    for member in busy:
        member.wait_until_idle(left())

    if any(member.was_used for member in members):
        greenlets.threads().Event().wait(SETTLE_S)
    for member in members:
        member.was_used = False


def _countdown(seconds: float) -> Callable[[], float]:
    """Returns a function that says how many of these seconds are left."""
    end = time.monotonic() + seconds
    return lambda: max(0.0, end - time.monotonic())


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
        if _FORKS.paused is not None:  # Another thread is forking.
            member.pause()
            _FORKS.paused.append(member)


def join(member: Forkable, channel: object) -> None:
    """Notes that a client has created a gRPC channel, which a child can only survive if the fork hooks have run."""
    with _FORKS.registering:
        _FORKS.members.add(member)
        _FORKS.unused.discard(member)
    _FORKS.open_channels.add(channel)
    register_hooks(channel)


def close_channel(channel: object) -> None:
    """Closes a channel that was passed to `join()`."""
    _FORKS.open_channels.close(channel)


def register_hooks(channel: object) -> None:
    """Makes every later fork quiesce the clients first.

    Call this after creating a channel. gRPC has by then registered its own fork handler, which stops its threads, and
    the handler that was registered last runs first. The first channel is never freed, because that too could shut gRPC
    down (see `grpc_shutdown.py`).
    """
    with _FORKS.registering:
        if not _kept and hasattr(os, "register_at_fork"):
            os.register_at_fork(before=_FORKS.before, after_in_parent=_FORKS.in_parent)
            os.register_at_fork(after_in_parent=end_fork_hook)
            _kept.append(channel)
