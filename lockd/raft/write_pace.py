"""Keeps a node in touch with its clients and peers while it waits for a slow disk."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from lockd.raft.settings import Timing

WRITES_KEPT = 16
"""A throttled disk still has quick syncs now and then, so it counts as slow until this many in a row were quick."""

PATIENCE_WRITES = 2
"""A write may take this many times as long as the longest recent one before it counts as hung."""

SLOW_WRITE_MAX_S = 4.0
"""A longer write counts as only this long, so that one hang cannot excuse the next, or hold up an election."""

LONG_WRITE_TIMEOUTS = 3
"""A write that includes the state gets this many maximum election timeouts in addition."""


class WritePace:
    """Tracks how long this node's latest writes took, to tell a slow write from one that hangs."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._latest_s: deque[float] = deque(maxlen=WRITES_KEPT)
        self.last_s = 0.0
        """How long the last write took. It is 0 while the disk is fast."""
        self.patience_s = 0.0
        """How long the next write may take without being a surprise. It is 0 while the disk is fast."""

    def note_write(self, seconds: float) -> None:
        """Records an ordinary write. The disk is slow if that has held up a heartbeat."""
        if self.patience_s or seconds > self._timing.heartbeat:
            self._latest_s.append(min(seconds, SLOW_WRITE_MAX_S))
            longest_s = max(self._latest_s)
            self.patience_s = PATIENCE_WRITES * longest_s if longest_s > self._timing.heartbeat else 0.0
            self.last_s = self._latest_s[-1] if self.patience_s else 0.0

    @contextmanager
    def keeping_in_touch(self, beat: Callable[[], None], *, is_long: bool) -> Iterator[None]:
        """Calls `beat` at every heartbeat interval while the block waits for a write.

        The calls stop once the write is overdue, so that the peers give up on a node whose disk hangs.
        """
        loop, timing = asyncio.get_running_loop(), self._timing
        end = loop.time() + self.patience_s + (LONG_WRITE_TIMEOUTS * timing.election_max if is_long else 0.0)
        timer: asyncio.TimerHandle

        def again() -> None:
            nonlocal timer
            if loop.time() < end:
                timer = loop.call_later(timing.heartbeat, again)
                beat()

        timer = loop.call_later(timing.heartbeat, again)
        try:
            yield
        finally:
            timer.cancel()
