"""Buffers events and write timings for watchers and metrics. No call waits for them, so they are flushed each tick."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from lockd.machine.outcomes import Event, Notice

Write = tuple[float, Mapping[bytes, bytes | None]]
"""The duration of one write to the store in seconds, and the records that it wrote."""


def _ignore(*_: object) -> None:
    """Ignores its arguments. This is the default callback of a replica without front ends."""


class EventBuffer:
    """Collects a replica's events and writes, and passes them to callbacks in batches."""

    def __init__(self) -> None:
        self._publish: Callable[[Sequence[Event], int], None] = _ignore
        """Receives one entry's events and the revision after them. A gap in the revisions means a snapshot install."""
        self.notify: Callable[[Sequence[Notice]], None] = _ignore
        """Receives one entry's notices for holders. They are never buffered, so that they precede later answers."""
        self._record_writes: Callable[[Sequence[Write]], None] = _ignore
        """Receives the buffered writes at every flush, even if there are none."""
        self.events: list[tuple[Sequence[Event], int]] = []
        """The events of entries that are on this node's disk, in log order, each with the revision reached."""
        self.writes: list[Write] = []
        self.watchers = 0
        """The number of active watchers. While there are any, events are flushed immediately."""

    def subscribe(
        self,
        *,
        on_events: Callable[[Sequence[Event], int], None] = _ignore,
        on_notices: Callable[[Sequence[Notice]], None] = _ignore,
        on_writes: Callable[[Sequence[Write]], None] = _ignore,
    ) -> None:
        """Sets the callbacks of the buffer's only subscriber."""
        self._publish = on_events
        self.notify = on_notices
        self._record_writes = on_writes

    def flush(self) -> None:
        """Passes everything buffered to the callbacks. Call this before reading the metrics."""
        events, self.events = self.events, []
        writes, self.writes = self.writes, []
        for entry_events, revision in events:
            self._publish(entry_events, revision)
        self._record_writes(writes)

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Counts a watcher for the duration of the block, after flushing the events that preceded it."""
        self.flush()
        self.watchers += 1
        try:
            yield
        finally:
            self.watchers -= 1
