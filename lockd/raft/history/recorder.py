"""Records who held each lock, when, and why the hold ended.

An entry's rows are written in the same batch as its changes to the state. They are derived from the log alone, so all
nodes have the same rows. They are not part of the state or of snapshots, and no decision depends on them. A node that
lacks older rows gets them from a peer (backfill.py), and pruning.py removes old ones.
"""

import asyncio
import struct

from lockd.machine.outcomes import Applied, EventKind
from lockd.machine.state import State
from lockd.machine.tables import Scalars
from lockd.raft.errors import JournalCorrupt
from lockd.raft.history.records import HEAD, TIMES, WAITS, WALL, Head, encode_number, encode_time, number_key, put_rows
from lockd.raft.ports import Offload, Store

WALL_EVERY_MS = 3_600_000
"""The wall clock is recorded this often, and also whenever it jumps relative to the cluster's clock."""

WALL_DRIFT_MS = 2_000


class History:
    """Turns applied entries into history records, and buffers the records until the replica writes them."""

    def __init__(self, store: Store, state: State, offload: Offload) -> None:
        """Loads the history's head from the store. Raises JournalCorrupt if it is damaged."""
        self.store, self.offload = store, offload
        self.pending: list[tuple[Applied, Scalars, int]] = []
        """The applied entries that have no rows yet, as (result, scalars after it, the leader's wall clock).

        Their rows are made at the next tick, or when the history is read.
        """
        self._buffered: dict[bytes, bytes | None] = {}
        self._writing: dict[bytes, bytes | None] = {}
        stored = dict(store.scan(HEAD)).get(HEAD)
        try:
            self._head = Head.decoded(stored) if stored else Head(0, 1, 0)
        except struct.error as error:
            raise JournalCorrupt(f"the history's head is damaged: {error}") from error
        self._taken = self._head
        """The last head that was handed to a write."""
        self.gaps = 0
        """The number of times that the state has skipped ahead of the history, as it does with a snapshot."""
        self.needs_write = False
        """Whether a background job has added records and is waiting for them to be written."""
        self.write_done = asyncio.Event()
        """An event that is set while no write of history records is in progress."""
        self.write_done.set()
        if self.head.revision != state.scalars.revision:
            self.restart_at(state)  # a release without history has used this store

    # -- records

    @property
    def head(self) -> Head:
        self.flush()
        return self._head

    @property
    def unwritten(self) -> dict[bytes, bytes | None]:
        """The records that are not in the store yet."""
        self.flush()
        return {**self._writing, **self._buffered}

    def put(self, records: dict[bytes, bytes | None], head: Head) -> None:
        self.flush()
        self._buffered.update(records)
        self._head = head
        self.needs_write = True

    def take(self) -> dict[bytes, bytes | None]:
        """Returns the records for the next write. That write must include the state, so that both stay at one index."""
        self.flush()
        self.needs_write = False
        if self._head is not self._taken:
            self._taken = self._head
            self._buffered[HEAD] = self._head.encoded()
        self._writing, self._buffered = self._buffered, {}
        self.write_done.clear()
        return self._writing

    def written(self) -> None:
        self._writing = {}
        self.write_done.set()

    # -- recording

    def flush(self) -> None:
        """Creates the rows for all pending entries."""
        for applied, scalars, wall_ms in self.pending:
            self._add(applied, scalars, wall_ms)
        self.pending.clear()

    def _add(self, applied: Applied, scalars: Scalars, wall_ms: int) -> None:
        before, buffered, clock_ms = self._head, self._buffered, scalars.clock_ms
        drift_ms = (wall_ms - before.wall_ms) - (clock_ms - before.clock_ms)
        is_hour = clock_ms // WALL_EVERY_MS != before.clock_ms // WALL_EVERY_MS
        if is_hour or abs(drift_ms) > WALL_DRIFT_MS or scalars.epoch != before.epoch:
            buffered[number_key(WALL, clock_ms)] = encode_number(wall_ms)
        for event in applied.events:
            if event.kind is EventKind.GRANTED and event.since_ms < clock_ms:
                buffered[number_key(WAITS, event.token)] = encode_number(event.since_ms)
        if applied.ended:
            keys = put_rows(applied.ended, buffered)
            buffered[number_key(TIMES, scalars.revision)] = encode_time(clock_ms, keys)
        self._head = before._replace(revision=scalars.revision, epoch=scalars.epoch, clock_ms=clock_ms, wall_ms=wall_ms)

    def restart_at(self, state: State) -> None:
        """Continues the history from a state that has skipped entries, leaving a gap for backfill to close."""
        self.gaps += 1
        scalars = state.scalars
        begin = self.head._replace(
            revision=scalars.revision,
            begin=scalars.revision + 1,
            begin_ms=scalars.clock_ms,
            epoch=scalars.epoch,
            clock_ms=scalars.clock_ms,
        )
        self.put({}, begin)
