"""Compacts the log, and decides when to create a snapshot for a node that has fallen behind."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field

from lockd.machine.state import State
from lockd.machine.tables import Rows, Scalars
from lockd.raft.journal import Journal
from lockd.raft.peer_messages import SnapshotManifest
from lockd.raft.ports import Store, View
from lockd.raft.snapshot import Snapshots

RETAIN_S = 60.0
"""After a snapshot was offered, the entries that follow it are retained this long, so that the peer can continue."""

RETAIN_FACTOR = 4
"""Entries are retained for a snapshot only while the log is smaller than this multiple of its size limit."""


@dataclass(frozen=True, slots=True)
class StateView:
    """A consistent view of the state after log entry `index`. The receiver must close the view."""

    view: View
    index: int
    scalars: Scalars
    rows: Rows
    """The same rows as in the view, which are far quicker to count and examine in memory."""


@dataclass(slots=True)
class Compaction:
    """Cuts the log to half its limit whenever it exceeds the limit in entries or in bytes."""

    journal: Journal
    snapshots: Snapshots
    entries: int
    bytes: int
    state: Callable[[], State]
    wants_state: bool = False
    """Whether the next write must include the state, and be followed by a call to start()."""
    _wants_snapshot: bool = False
    """Whether a peer is waiting for a new snapshot."""
    _view_requests: list[asyncio.Future[StateView]] = field(default_factory=list)
    _offered_at: float = float("-inf")

    def compact(self, now: float) -> None:
        """Drops old entries if the log is too long. Call this before a write, which stores the state along with the
        cut.
        """
        entries, size = len(self.journal), self.journal.bytes
        if entries <= self.entries and size <= self.bytes:
            return
        keep = min(self.entries, entries * self.bytes // max(size, 1)) // 2
        index = self.journal.applied - keep
        newest = self.snapshots.newest
        if newest and now - self._offered_at < RETAIN_S and size < RETAIN_FACTOR * self.bytes:
            index = min(index, newest.index)
        self.journal.compact(max(index, self.journal.first))

    def offer(self, now: float) -> SnapshotManifest:
        """Returns the manifest of a snapshot that the log continues from, or requests one and returns an empty one."""
        newest = self.snapshots.newest
        self._offered_at = now
        if newest and newest.index >= self.journal.first:
            return newest
        self.request_snapshot()
        return SnapshotManifest()

    def request_snapshot(self) -> None:
        """Requests a new snapshot, unless one is being created."""
        if not self.snapshots.is_creating:
            self.wants_state = self._wants_snapshot = True

    def request_view(self) -> asyncio.Future[StateView]:
        """Requests a view of the state that includes everything applied so far. The caller must wake the replica."""
        self.wants_state = True
        request: asyncio.Future[StateView] = asyncio.get_running_loop().create_future()
        self._view_requests.append(request)
        return request

    def stop(self) -> None:
        """Keeps the replica's last write from opening views or starting a snapshot."""
        self.wants_state = False

    def start(
        self, store: Store, spawn: Callable[[Coroutine[None, None, None]], None], sources: frozenset[int]
    ) -> None:
        """Opens the requested views and starts the requested snapshot.

        Call this right after a write that included the state, when the store holds exactly the applied state.
        `sources` goes into the snapshot's manifest.
        """
        self.wants_state = False
        index, state = self.journal.applied, self.state()
        requests, self._view_requests = self._view_requests, []
        for request in requests:
            if not request.done():  # the requester may have been cancelled
                request.set_result(StateView(store.view(), index, state.scalars, state.rows()))
        if self._wants_snapshot:
            self._wants_snapshot = False
            spawn(self.snapshots.create(store.view(), index, self.journal.term_of(index), sources))
