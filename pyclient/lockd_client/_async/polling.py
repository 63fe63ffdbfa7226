"""Makes the event loops that use a client do the poller's work (see `_runtime/poller.py`).

That saves two thread switches for each call. Also, a task that computes and often yields releases the GIL so briefly
that the poller's thread hardly ever gets it. Other tasks would wait long for their responses.

Only one loop at a time, the reader, waits for the sockets, because each response would wake all that did. Another loop
takes over once the reader's tasks have made no call for TICK_S. Until then, the reader or the poller's thread normally
delivers its responses. In case it starves them, it polls every REST_S just after a call, and later every TICK_S.
"""

import asyncio
import math
import weakref
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial

from lockd_client._runtime import poller
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import defer_signals

TICK_S = 0.25
"""A loop looks this often for timers that other threads have set."""
WAITING_LOOPS_MAX = 100
"""No loop takes over while this many wait for the sockets. Linux refuses more than 500.

Only a loop's own thread can end its wait. So a former reader waits for good if it has stopped and was never closed.
"""

# This has the callback of each loop that waits for the sockets. Only that loop keeps it alive, until it is closed.
_callbacks: weakref.WeakSet[Callable[[], None]] = weakref.WeakSet()


class _LoopPoller:
    """Polls on one event loop. It must not refer to that loop, or the loop would never be collected."""

    reader: _LoopPoller | None = None

    def __init__(self) -> None:
        self.poller = poller.current()
        self.called_at = -math.inf  # when one of the loop's tasks last began to wait
        self._wakes_at = math.inf
        self._callback: Callable[[], object] = lambda: None  # It returns the callback while the loop has it.

    def attend(self, loop: asyncio.AbstractEventLoop) -> None:
        """Makes sure that the loop polls in time."""
        time = monotonic()
        if _LoopPoller.reader is self or self._take_over(loop, time):
            self.poller.loop_active_at = time
            due = self.poller.next_due()
        elif self.poller.has_work:
            due = time + (poller.REST_S if time < self.called_at + TICK_S else TICK_S)
        else:
            due = math.inf

        if due < self._wakes_at:
            self._wakes_at = min(due, time + TICK_S)
            if due <= time:
                loop.call_soon(self._on_timer, self._wakes_at, context=Context())
            else:
                loop.call_later(self._wakes_at - time, self._on_timer, self._wakes_at, context=Context())

    def _take_over(self, loop: asyncio.AbstractEventLoop, time: float) -> bool:
        """Makes this loop the reader if it may be, and returns whether it did.

        Two loops can take over at the same moment. The first then finds that it is no longer the reader at its next
        poll, and stops waiting for the sockets, like any former reader.
        """
        if self.poller.descriptor is None:
            return False
        if self._callback():
            loop.remove_reader(self.poller.descriptor)

        reader = _LoopPoller.reader
        is_taken = reader and reader._callback() and reader.called_at > min(self.called_at, time - TICK_S)
        if is_taken or len(_callbacks) >= WAITING_LOOPS_MAX:
            return False

        callback = partial(self._poll)  # Unlike a bound method, this equals no earlier callback.
        try:
            Context().run(loop.add_reader, self.poller.descriptor, callback)
        except NotImplementedError:  # Such a loop polls only at its timer, and the thread does the rest.
            return False
        _callbacks.add(callback)
        self._callback = weakref.ref(callback)
        _LoopPoller.reader = self
        return True

    def _on_timer(self, planned: float) -> None:
        if planned == self._wakes_at:  # Otherwise an earlier timer has replaced this one.
            self._wakes_at = math.inf
            self._poll()

    def _poll(self) -> None:
        if not self.poller.is_set_aside:
            with defer_signals:
                self.poller.poll()
                self.attend(asyncio.get_running_loop())


_LOOPS: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopPoller] = weakref.WeakKeyDictionary()


def attend(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the running loop poll from now on. Call this before a task waits for a response."""
    if (loop_poller := _LOOPS.get(loop)) is None or loop_poller.poller.is_set_aside:
        loop_poller = _LOOPS[loop] = _LoopPoller()
    loop_poller.called_at = monotonic()
    loop_poller.attend(loop)
    if _LoopPoller.reader is not loop_poller:  # Like a blocking caller, the task should not depend on another loop.
        with suppress(RuntimeError):  # The process has reached its thread limit.
            loop_poller.poller.note_blocking_call()
