"""Makes the event loops that use a client do the poller's work (see `_runtime/poller.py`).

That saves two thread switches for each call. More importantly, a task that computes and often yields releases the GIL
so briefly that the poller's thread hardly ever gets it, and could not renew a lock.
"""

import asyncio
import math
import weakref
from contextlib import suppress
from contextvars import Context

from lockd_client._runtime import poller
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import defer_signals

TICK_S = 0.25
"""A loop looks this often for timers that other threads have set."""


class _LoopPoller:
    """Polls on one event loop. It must not refer to that loop, or the loop would never be collected."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.poller = poller.current()
        self._wakes_at = math.inf
        self._is_reading = False
        if self.poller.descriptor is not None:
            with suppress(NotImplementedError):  # Such a loop polls only at its timer, and the thread does the rest.
                Context().run(loop.add_reader, self.poller.descriptor, self._poll)
                self._is_reading = True

    def attend(self, loop: asyncio.AbstractEventLoop) -> None:
        """Makes sure that the loop polls in time."""
        if self._is_reading:
            self.poller.note_loop_activity()
        due = self.poller.next_due()
        if due < self._wakes_at:
            self._wake_by(loop, due)

    def _wake_by(self, loop: asyncio.AbstractEventLoop, due: float) -> None:
        time = monotonic()
        self._wakes_at = min(due, time + TICK_S)
        if due <= time:
            loop.call_soon(self._on_timer, self._wakes_at, context=Context())
        else:
            loop.call_later(self._wakes_at - time, self._on_timer, self._wakes_at, context=Context())

    def _on_timer(self, planned: float) -> None:
        if planned != self._wakes_at or self.poller.is_set_aside:  # An earlier timer has replaced this one.
            return
        self._wakes_at = math.inf
        due = self.poller.next_due()
        if due <= monotonic() or not self._is_reading:
            self._poll()
        elif due < math.inf:
            self._wake_by(asyncio.get_running_loop(), due)

    def _poll(self) -> None:
        if not self.poller.is_set_aside:
            with defer_signals:
                self.poller.poll()
                self.attend(asyncio.get_running_loop())


_LOOPS: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopPoller] = weakref.WeakKeyDictionary()


def attend(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the running loop poll from now on. Call this before a task waits for a response."""
    if (loop_poller := _LOOPS.get(loop)) is None or loop_poller.poller.is_set_aside:
        loop_poller = _LOOPS[loop] = _LoopPoller(loop)
    loop_poller.attend(loop)
