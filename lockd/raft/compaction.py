"""How long the log is kept, and when a snapshot is made for a node that fell behind."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field

from lockd.raft.journal import Journal
from lockd.raft.peer_messages import Manifest
from lockd.raft.ports import Store, View
from lockd.raft.snapshot import Snapshots

HOLD_S = 60.0
"""How long after an offer the log is kept from the offered snapshot on."""

HOLD_FACTOR = 4
"""But never longer than this many times its bound."""


@dataclass(frozen=True, slots=True)
class Whole:
    """The state after entry index, whole. Whoever is given it closes the view."""

    view: View
    index: int


@dataclass(slots=True)
class Compaction:
    """The log is cut to half of its bound when it reaches it, in entries or in bytes."""

    journal: Journal
    snapshots: Snapshots
    entries: int
    bytes: int
    wanted: bool = False
    """The coming write is to have the state, and to be followed by start()."""
    _is_to_make: bool = False
    """A peer waits for a snapshot."""
    _asked: list[asyncio.Future[Whole]] = field(default_factory=list)
    _offered_at: float = float("-inf")

    def cut(self, now: float) -> None:
        """To be called before the write that holds the applied state: both go in one batch."""
        entries, size = len(self.journal), self.journal.bytes
        if entries <= self.entries and size <= self.bytes:
            return
        keep = min(self.entries, entries * self.bytes // max(size, 1)) // 2
        index = self.journal.applied - keep
        newest = self.snapshots.newest
        if newest and now - self._offered_at < HOLD_S and size < HOLD_FACTOR * self.bytes:
            index = min(index, newest.index)
        self.journal.compact(max(index, self.journal.first))

    def offer(self, now: float) -> Manifest:
        """A snapshot from which our log goes on; none yet, and one is wanted."""
        newest = self.snapshots.newest
        self._offered_at = now
        if newest and newest.index >= self.journal.first:
            return newest
        self.make()
        return Manifest()

    def make(self) -> None:
        """Has a snapshot made, unless one is under way."""
        if not self.snapshots.is_making:
            self.wanted = self._is_to_make = True

    def whole(self) -> asyncio.Future[Whole]:
        """Of the state after all that is applied now, or after a later entry. The replica is to be woken."""
        self.wanted = True
        asked: asyncio.Future[Whole] = asyncio.get_running_loop().create_future()
        self._asked.append(asked)
        return asked

    def start(self, store: Store, begin: Callable[[Coroutine[None, None, None]], None]) -> None:
        """Right after a write: what the store holds is the state after the applied index, no more and no less."""
        self.wanted = False
        index = self.journal.applied
        asked, self._asked = self._asked, []
        for one in asked:
            if not one.done():  # else whoever asked has gone
                one.set_result(Whole(store.view(), index))
        if self._is_to_make:
            self._is_to_make = False
            begin(self.snapshots.make(store.view(), index, self.journal.term_of(index)))
