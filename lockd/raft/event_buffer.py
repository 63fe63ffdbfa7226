"""What a node has done, for those who watch and count. No caller waits for that, so it piles up until the next tick."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from lockd.machine.outcomes import Event

Write = tuple[float, Mapping[bytes, bytes | None]]
"""How many seconds it took, and its records."""


def _to_nobody(*_: object) -> None:
    """Of a node without edges."""


class News:
    def __init__(self) -> None:
        self.publish: Callable[[Sequence[Event], int], None] = _to_nobody
        """Is given events, and the revision reached. A gap in revisions means that a snapshot was installed."""
        self.count: Callable[[Sequence[Write]], None] = _to_nobody
        """Is called each time, with or without writes."""
        self.events: list[tuple[Sequence[Event], int]] = []
        """Of entries that are on this node's disk, in the order of the log."""
        self.writes: list[Write] = []
        self.watchers = 0
        """While there are any, events are handed on at once."""

    def hand_on(self) -> None:
        """All that has piled up. Whoever is about to read the counts calls this, too."""
        events, self.events, writes, self.writes = self.events, [], self.writes, []
        for of_an_entry, revision in events:
            self.publish(of_an_entry, revision)
        self.count(writes)

    @contextmanager
    def watched(self) -> Iterator[None]:
        """What happened before is published first."""
        self.hand_on()
        self.watchers += 1
        try:
            yield
        finally:
            self.watchers -= 1
