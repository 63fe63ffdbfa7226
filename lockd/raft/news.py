"""What entries have to say to this node's callers and watchers, kept back until it is on this node's disk."""

from collections import deque
from collections.abc import Callable, Sequence

from msgspec import Struct

from lockd.machine.outcomes import Answer, Applied, Event

from .calls import Calls
from .journal import Journal

Publish = Callable[[Sequence[Event], int], None]


class _Item(Struct, frozen=True):
    index: int
    answers: tuple[Answer, ...]
    events: tuple[Event, ...]
    revision: int


def _to_nobody(_events: Sequence[Event], _revision: int) -> None:
    """Events of a node that nobody watches."""


class News:
    """publish: is given events, and the revision reached. A gap in revisions means that a snapshot was installed."""

    def __init__(self, calls: Calls, journal: Journal) -> None:
        self.publish: Publish = _to_nobody
        self._calls, self._journal = calls, journal
        self._kept: deque[_Item] = deque()
        """In the order of the log."""

    @property
    def is_waiting(self) -> bool:
        return bool(self._kept)

    def note(self, index: int, applied: Applied, revision: int) -> None:
        if applied.answers or applied.events:
            self._kept.append(_Item(index, applied.answers, applied.events, revision))

    def note_jump(self, index: int, revision: int) -> None:
        """The state at index came as a whole: what happened on the way is not known here."""
        self._kept.append(_Item(index, (), (), revision))

    def tell(self) -> None:
        """Of the entries that are on disk here."""
        while self._kept and self._kept[0].index <= self._journal.synced:
            item = self._kept.popleft()
            if item.answers:
                self._calls.answer_all(item.answers)
            if item.events or not item.answers:
                self.publish(item.events, item.revision)
