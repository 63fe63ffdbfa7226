"""Measures the duration of a node's disk writes and the size of the log entries in them."""

from collections import deque
from collections.abc import Iterable
from time import monotonic

from lockd.raft.event_buffer import Write
from lockd.raft.journal import LOG
from lockd.serving.metrics.histogram import Histogram

SECONDS = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)
BYTES = (64, 256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576)

LATEST = 256
"""The durations of this many recent writes are kept individually, for the status report."""

LATEST_S = 60
"""Older writes are left out of the status, or one slow write would mark an idle node as slow indefinitely."""

HUNG_S = 5.0
"""A write that lasts longer than this makes the node unready. Until then its disk is merely slow."""


def write_time_s(sync_s: float, writing_s: float) -> float:
    """Returns the time that a write takes now: the usual `sync_s`, unless the current write hangs."""
    return max(sync_s, writing_s) if writing_s > HUNG_S else sync_s


class WriteMetrics:
    """Keeps histograms of write durations and of log entry sizes."""

    def __init__(self) -> None:
        self.durations = Histogram(SECONDS)
        self.entries = Histogram(BYTES)
        self._latest: deque[tuple[float, float]] = deque(maxlen=LATEST)

    @property
    def longest_s(self) -> float:
        """The duration of the longest recent write."""
        since = monotonic() - LATEST_S
        return max((took_s for at, took_s in self._latest if at > since), default=0.0)

    def record(self, writes: Iterable[Write]) -> None:
        now = monotonic()
        for took_s, records in writes:
            self.durations.observe(took_s)
            self._latest.append((now, took_s))
            for key, value in records.items():
                if value is not None and key.startswith(LOG):
                    self.entries.observe(len(value))
