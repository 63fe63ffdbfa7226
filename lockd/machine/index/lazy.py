"""The state's indices: what stands on a name, and what ends when.

Most rows go before anybody asks about them. So a new row is only noted here, and indexed when that matters.
"""

from lockd.machine.index.locks import NO_LOCK, Index, Lock
from lockd.machine.tables import Hold

LONE_MAX = 512
"""So many holds may wait to be indexed."""


class Claims:
    """The index, kept lazily. Most holds have one name, are alone on it, and end before anybody asks about them. Such a
    hold is only noted under its name. Nobody gets the index without these holds in it.
    """

    def __init__(self) -> None:
        self._index = Index()
        self._locks = self._index.locks.by_name
        self._lone: dict[str, Hold] = {}
        """Younger than all holds in the index, which has none of their names."""

    def index(self) -> Index:
        """Whole until the next hold is added."""
        if self._lone:
            for hold in self._lone.values():
                self._index.add_hold(hold)
            self._lone.clear()
        return self._index

    def lock(self, name: str) -> Lock:
        """What stands on this name: NO_LOCK where nothing does."""
        if name in self._lone:
            self.index()
        return self._locks.get(name, NO_LOCK)

    def add_hold(self, hold: Hold) -> None:
        if len(hold.wants) == 1 and len(self._lone) < LONE_MAX:
            name = hold.wants[0][0]
            if name not in self._lone and name not in self._locks:
                self._lone[name] = hold
                return
        self.index().add_hold(hold)

    def remove_hold(self, hold: Hold) -> None:
        if len(hold.wants) != 1 or self._lone.pop(hold.wants[0][0], None) is None:
            self._index.remove_hold(hold)
