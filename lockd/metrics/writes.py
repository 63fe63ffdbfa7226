"""A store whose writes are timed, and the entries of the log among them measured."""

from collections import deque
from collections.abc import Iterator, Mapping
from statistics import median
from time import perf_counter
from typing import Any

from lockd.raft.journal import LOG
from lockd.raft.ports import Store, View

from .distribution import Distribution

SECONDS = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)
BYTES = (64, 256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576)

LATEST = 256
"""Writes that are remembered one by one."""


class TimedStore:
    """As the store that it is given."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.durations = Distribution(SECONDS)
        self.entries = Distribution(BYTES)
        self._begun: float | None = None
        self._latest: deque[float] = deque(maxlen=LATEST)

    @property
    def latest(self) -> tuple[float, float]:
        """Seconds that the last writes took: the median, and the longest."""
        if not self._latest:
            return 0.0, 0.0
        return median(self._latest), max(self._latest)

    @property
    def writing_s(self) -> float:
        """For how long a write has been under way; 0: there is none."""
        return 0.0 if self._begun is None else perf_counter() - self._begun

    def scan(self, *arguments: Any, **named: Any) -> Iterator[tuple[bytes, bytes]]:
        return self._store.scan(*arguments, **named)

    def view(self) -> View:
        return self._store.view()

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        begun = self._begun = perf_counter()
        try:
            await self._store.write(batch)
            took_s = perf_counter() - begun
            self.durations.put(took_s)
            self._latest.append(took_s)
        finally:
            self._begun = None
        for key, value in batch.items():
            if value is not None and key.startswith(LOG):
                self.entries.put(len(value))
