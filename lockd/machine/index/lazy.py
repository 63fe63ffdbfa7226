"""Defers the indexing of new holds, because most of them are released before any query needs them."""

from lockd.machine.index.locks import NO_LOCK, Lock, Locks
from lockd.machine.index.rows import Index
from lockd.machine.tables import Hold
from lockd.machine.wants import PLAIN_MODES

UNINDEXED_MAX = 512
"""At most this many holds wait to be indexed."""


class LazyIndex:
    """Wraps the lock index, and postpones indexing a hold that is the only user of its single plain lock.

    Most holds are like that, and end before anything looks them up. They are kept in a plain dict by lock name, and are
    added to the index before any reader gets it.
    """

    def __init__(self, locks: Locks) -> None:
        self._index = Index(locks)
        self._locks = locks.names.by_name
        self._unindexed: dict[str, Hold] = {}
        """The holds that are not indexed yet, by lock name. They are newer than all indexed holds, and the index has
        none of their names.
        """

    def index(self) -> Index:
        """Indexes the postponed holds and returns the index, which stays complete until the next hold is added."""
        if self._unindexed:
            for hold in self._unindexed.values():
                self._index.add_hold(hold)
            self._unindexed.clear()
        return self._index

    def lock(self, name: str) -> Lock:
        """Returns the holders, waiters and delays of a lock name, or NO_LOCK if it has none."""
        if name in self._unindexed:
            self.index()
        return self._locks.get(name, NO_LOCK)

    def add_hold(self, hold: Hold) -> None:
        if len(hold.wants) == 1 and len(self._unindexed) < UNINDEXED_MAX:
            name, mode = hold.wants[0]
            if mode in PLAIN_MODES and name not in self._unindexed and name not in self._locks:
                self._unindexed[name] = hold
                return
        self.index().add_hold(hold)

    def remove_hold(self, hold: Hold) -> None:
        name, mode = hold.wants[0]
        if len(hold.wants) != 1 or mode not in PLAIN_MODES or self._unindexed.pop(name, None) is None:
            self._index.remove_hold(hold)
