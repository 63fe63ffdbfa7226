"""Who held a lock, when, and why it ended: what each entry adds.

An entry's rows are written in the batch that has its effects on the state. They follow from the log alone, so that all
nodes have the same ones. Nothing is decided by them: they are no part of the state, and snapshots do without them. A
node that lacks older rows asks its peers (backfill.py). pruning.py says what is forgotten.
"""

import asyncio
import struct

from lockd.machine.outcomes import Applied, What
from lockd.machine.state import State
from lockd.machine.tables import Scalars
from lockd.raft.errors import JournalCorrupt
from lockd.raft.history.records import HEAD, TIMES, WAITS, WALL, Head, encode_number, encode_time, number_key, put_rows
from lockd.raft.ports import Offload, Store

WALL_EVERY_MS = 3_600_000
"""How often the wall clock is noted, beside each time that it does not go with the cluster's."""

WALL_APART_MS = 2_000


class History:
    def __init__(self, store: Store, state: State, offload: Offload) -> None:
        """Raises JournalCorrupt."""
        self.store, self.offload = store, offload
        self.noted: list[tuple[Applied, Scalars, int]] = []
        """What entries did that counted, each with the scalars after it and its leader's wall clock. Their rows are
        made at the node's next tick, or when somebody asks.
        """
        self._fresh: dict[bytes, bytes | None] = {}
        self._on_its_way: dict[bytes, bytes | None] = {}
        stored = dict(store.scan(HEAD)).get(HEAD)
        try:
            self._head = Head.decoded(stored) if stored else Head(0, 1, 0)
        except struct.error as error:
            raise JournalCorrupt(f"the history's head is damaged: {error}") from error
        self._taken = self._head
        """The last one that was to be written."""
        self.gaps = 0
        """How often the state has come as a whole."""
        self.is_pressing = False
        """Whoever put something waits until it is written."""
        self.at_rest = asyncio.Event()
        """Set while nothing of the history is being written."""
        self.at_rest.set()
        if self.head.revision != state.scalars.revision:
            self.begin_again(state)  # a lockd that keeps no history was at work here

    # -- records

    @property
    def head(self) -> Head:
        self.work_in()
        return self._head

    @property
    def unwritten(self) -> dict[bytes, bytes | None]:
        """What the store has not got yet."""
        self.work_in()
        return {**self._on_its_way, **self._fresh}

    def put(self, records: dict[bytes, bytes | None], head: Head) -> None:
        self.work_in()
        self._fresh.update(records)
        self._head = head
        self.is_pressing = True

    def take(self) -> dict[bytes, bytes | None]:
        """For the write that begins now, which has the state too: a restart applies the entries after it again."""
        self.work_in()
        self.is_pressing = False
        if self._head is not self._taken:
            self._taken = self._head
            self._fresh[HEAD] = self._head.encoded()
        self._on_its_way, self._fresh = self._fresh, {}
        self.at_rest.clear()
        return self._on_its_way

    def written(self) -> None:
        self._on_its_way = {}
        self.at_rest.set()

    # -- what happens

    def work_in(self) -> None:
        """Makes the rows of what was noted."""
        for applied, scalars, wall_ms in self.noted:
            self._add(applied, scalars, wall_ms)
        self.noted.clear()

    def _add(self, applied: Applied, scalars: Scalars, wall_ms: int) -> None:
        before, fresh, clock_ms = self._head, self._fresh, scalars.clock_ms
        apart_ms = (wall_ms - before.wall_ms) - (clock_ms - before.clock_ms)
        is_hour = clock_ms // WALL_EVERY_MS != before.clock_ms // WALL_EVERY_MS
        if is_hour or abs(apart_ms) > WALL_APART_MS or scalars.epoch != before.epoch:
            fresh[number_key(WALL, clock_ms)] = encode_number(wall_ms)
        for event in applied.events:
            if event.what is What.GRANTED and event.since_ms < clock_ms:
                fresh[number_key(WAITS, event.token)] = encode_number(event.since_ms)
        if applied.ended:
            keys = put_rows(applied.ended, fresh)
            fresh[number_key(TIMES, scalars.revision)] = encode_time(clock_ms, keys)
        self._head = Head(
            scalars.revision,
            before.begin,
            before.begin_ms,
            scalars.epoch,
            clock_ms,
            wall_ms,
            before.thinned,
            before.whole,
            before.first,
        )

    def begin_again(self, state: State) -> None:
        """The state came as a whole: what happened on the way is not known here (yet)."""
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
