"""Forks of a process that uses blocking clients: gRPC is brought to rest before, and begun anew in the child.

gRPC survives a fork only if its fork support was on before it was loaded and no thread is inside a call (tried with
grpcio 1.85.1: otherwise the child hangs, in the fork itself or in its first call, past every deadline). So channels.py
turns the support on; a fork holds back new calls, waits a while for those in flight and then breaks their connections,
as any connection may break; and a child makes channels of its own.

What Python's hooks of a fork raise is dropped. So handlers of signals are put off until it is over, and run after it.
"""

import os
import time
import weakref
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

from lockd_client._runtime import greenlets
from lockd_client._runtime.signals import defer_signals
from lockd_client.clock import now

if TYPE_CHECKING:
    from lockd_client._core.engine import Engine

FORK_S = 1.0  # how long a fork waits for calls in flight, and then for their connections to end
STREAM_END_S = 0.1  # how long it waits for streams that it cancelled
DISCONNECT_WAIT_S = 1.0  # how long it waits for connections that it broke
SETTLE_S = 0.03  # what gRPC's own threads, of which nothing is seen, are given to be done with what was cancelled


class Forkable(ABC):
    """A client's transport, which says what its fields are."""

    _engine: "Engine"
    _threads: Any
    _mutex: Any
    _changed: Any
    _unary: dict[int, Any]
    _busy: int
    _was_used: bool

    @abstractmethod
    def inside(self) -> AbstractContextManager["Engine"]: ...

    @abstractmethod
    def close_channels(self) -> None: ...

    @abstractmethod
    def reset_after_fork(self) -> None:
        """In the child: forgets what was the parent's."""

    def pause(self) -> None:
        """From now on new calls wait."""
        with self._mutex:
            self._engine.pause()

    def drain(self, give_up_after: float) -> None:
        """Waits so many seconds for calls in flight, then breaks their connections."""
        with self._mutex:
            self._changed.wait_for(lambda: self._engine.is_quiet, give_up_after)
        with self.inside() as engine:
            engine.disconnect(now())
        if not self._wait_until_idle(STREAM_END_S):
            self.close_channels()
            self._wait_until_idle(DISCONNECT_WAIT_S)

    def _wait_until_idle(self, seconds: float) -> bool:
        """Whether no call is in flight any more, so many seconds from now at the latest."""
        with self._mutex:
            rests = not self._unary and self._changed.wait_for(lambda: self._busy == 0, seconds)
        if rests and self._was_used:
            self._was_used = False
            self._threads.Event().wait(SETTLE_S)
        return rests

    def freeze(self) -> None:
        """No other thread changes anything until thaw()."""
        self._mutex.acquire()

    def thaw(self) -> None:
        """In the parent, after the fork: goes on."""
        self._mutex.release()
        with self.inside() as engine:
            engine.resume(now())
            self._changed.notify_all()


class _Forks:
    def __init__(self) -> None:
        self.members: weakref.WeakSet[Forkable] = weakref.WeakSet()
        self.unused: weakref.WeakSet[Forkable] = weakref.WeakSet()  # have no channel
        self._one = greenlets.threads().Lock()  # fork at a time
        self._frozen: list[Forkable] = []

    def before(self) -> None:
        defer_signals.__enter__()
        self._one.acquire()
        self._frozen = list(self.members)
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
        self._one = greenlets.threads().Lock()
        self._frozen = []
        for member in list(self.members):
            member.reset_after_fork()

    def in_child_of_unused(self) -> None:
        for member in list(self.unused):
            member.reset_after_fork()


_FORKS = _Forks()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_FORKS.in_child_of_unused)
_registering = greenlets.threads().Lock()
_is_registered = False
_kept: list[object] = []


def begin(member: Forkable) -> None:
    """Of a client that is made. A child must not go on with its request ids, even if it has not been used yet."""
    _FORKS.unused.add(member)


def join(member: Forkable, channel: object) -> None:
    """From now on it takes part in forks, as long as it lives.

    channel: one of gRPC's. Call this once it has been made: gRPC has its own handler from then on, which stops its
    threads, and what was registered last runs first before a fork. The first channel is kept, open or closed: when the
    last one goes, gRPC shuts down in a thread of its own, and a child that was forked meanwhile waits for the end of
    that for ever.
    """
    global _is_registered
    with _registering:
        _FORKS.members.add(member)
        _FORKS.unused.discard(member)
        if not _is_registered and hasattr(os, "register_at_fork"):
            os.register_at_fork(before=_FORKS.before, after_in_parent=_FORKS.in_parent, after_in_child=_FORKS.in_child)
            _is_registered = True
            _kept.append(channel)
