"""What entries have to say to this node's callers and watchers, kept back until it is on this node's disk."""

from collections import deque
from collections.abc import Callable, Sequence

from msgspec import Struct

from lockd.machine.outcomes import Answer, Applied, Event

from .calls import Calls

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

    def __init__(self, calls: Calls) -> None:
        self.publish: Publish = _to_nobody
        self._calls = calls
        self._kept: deque[_Item] = deque()
        """In the order of the log."""

    def note(self, index: int, applied: Applied, revision: int) -> None:
        node, life = self._calls.node, self._calls.life
        answers = tuple([one for one in applied.answers if one.call.node == node and one.call.life == life])
        if answers or applied.events:
            self._kept.append(_Item(index, answers, applied.events, revision))

    def note_jump(self, index: int, revision: int) -> None:
        """The state at index came as a whole: what happened on the way is not known here."""
        self._kept.append(_Item(index, (), (), revision))

    def tell(self, synced: int) -> None:
        """synced: the last index that is on disk here, with its effects."""
        while self._kept and self._kept[0].index <= synced:
            item = self._kept.popleft()
            if item.answers:
                self._calls.answer_all(item.answers)
            if item.events or not item.answers:
                self.publish(item.events, item.revision)
