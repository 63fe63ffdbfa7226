"""Records who held each lock, who waited or was refused, and when the cluster had no leader.

An entry's records are written in the same batch as its changes to the state. They are derived from the log alone. They
are not part of the state or of snapshots, and no decision depends on them. A node that lacks older rows gets them from
a peer (backfill.py), and pruning.py removes old ones.
"""

import asyncio
import struct

from lockd.config.values import HistoryLimits
from lockd.history.by_name import RowWriter, intervention_record, size_of, time_record
from lockd.history.contention import Demands
from lockd.history.filing import Filing
from lockd.history.records import (
    FOREVER,
    HEAD,
    HOUR_MS,
    LONG_HOLD_MS,
    OUTAGES,
    REFUSED,
    SUMMARY,
    TIMES,
    WAITS,
    WALL,
    Changes,
    Head,
    Outage,
    Row,
    decode_number,
    decode_time,
    encode,
    encode_number,
    number_key,
)
from lockd.history.summary import Gap, Summary, decode_summary, first_complete_revision
from lockd.machine import versions
from lockd.machine.outcomes import INTERVENTION_KINDS, Applied, Ended, Event, EventKind, Refused
from lockd.machine.state import State
from lockd.machine.tables import Hold, Scalars
from lockd.raft.errors import CodecError, JournalCorrupt
from lockd.raft.leader_term import IDLE_ENTRY_MS, UNUSED_ENTRY_MS
from lockd.raft.ports import Offload, Store

WALL_DRIFT_MS = 2_000
"""The wall clock is recorded every hour, and whenever it jumps by more than this relative to the cluster's clock."""

LEADER_CHANGE_MS = 100
"""A change of leader that delays the next entry by no more than this is not an outage."""

NUMBER_RECORD_BYTES = 19
"""The size of a record in WAITS or REFUSED."""

_GRANTED, _WAITING, _RELEASED = EventKind.GRANTED, EventKind.WAITING, EventKind.RELEASED


class History:
    """Turns applied entries into history records, and buffers the records until the replica writes them."""

    def __init__(self, store: Store, state: State, offload: Offload, retention: HistoryLimits) -> None:
        """Loads the history's head and summary from the store. Raises JournalCorrupt if they are damaged."""
        self.store, self.offload, self.retention = store, offload, retention
        self.pending: list[tuple[Applied, Scalars, int, bool]] = []
        """The entries whose rows will be made at the next tick, or when the history is read."""
        try:
            self._head, self.summary = _load(store)
            self.filing = Filing(self.summary, retention.parts)
            self.filing.reopen_refusals(store, self._head.clock_ms)
        except (struct.error, ValueError, CodecError) as error:
            raise JournalCorrupt(f"the history's head is damaged: {error}") from error
        self._rows = RowWriter()
        self._last_outage_ms = 0
        self._writing: Changes = {}
        self.pruned_numbers: dict[object, set[bytes]] = {}
        """For each open view, the keys that have been deleted from WAITS and REFUSED since it was made."""
        self.has_unsorted = any(store.scan(TIMES))
        """Whether sorting.py has work to do."""
        self.restarts = 0
        """The number of times that the state has skipped ahead of the history, as it does with a snapshot."""
        self.needs_write = False
        """Whether a background job has added records and is waiting for them to be written."""
        self.write_done = asyncio.Event()
        """An event that is set unless a long write is in progress, during which the store may reopen."""
        self.write_done.set()
        self._follow(state)
        if self._head.revision != state.scalars.revision:
            self.restart_at(state)  # a release without history has used this store

    def _follow(self, state: State) -> None:
        self.state = state
        self.last_unseen_token = state.scalars.last_token
        """The holds up to this fencing token began before this process followed the log, so their past is on disk."""
        self.waited_since: dict[int, int] = {}
        """The start of the wait of each later hold that is current and had to wait."""
        self._refused: dict[int, int] = {}
        """The number of attempts that current holds have turned away."""
        self._demands = Demands()
        for waiter in state.waiters.values():
            self._demands.note(waiter.wants, state.scalars.clock_ms, 1)

    def restart_at(self, state: State) -> None:
        """Continues the history from a state that has skipped entries, leaving a gap for backfill to close."""
        before, scalars = self.head, state.scalars
        if scalars.revision:
            self.summary.gaps.append(Gap(before.revision + 1, scalars.revision + 1, before.clock_ms, scalars.clock_ms))
        self._head = Head(scalars.revision, 1, 0, scalars.epoch, scalars.clock_ms)
        self.filing.forget_refusals(FOREVER)
        self.restarts += 1
        self.needs_write = True
        self._follow(state)

    # -- records

    @property
    def head(self) -> Head:
        self.flush()
        gaps = self.summary.gaps
        return self._head._replace(
            begin=gaps[-1].end if gaps else 1,
            begin_ms=gaps[-1].until_ms if gaps else 0,
            unthinned_from=self.summary.pruned_revision + 1,
        )

    @property
    def unwritten(self) -> Changes:
        """The records that are not in the store yet."""
        self.filing.encode_open(self.head.clock_ms)
        return {**self._writing, **self.filing.records}

    def put(self, records: Changes) -> None:
        """Adds a background job's changes to the next write, which will also have the summary."""
        numbers = [key for key, data in records.items() if data is None and key.startswith((WAITS, REFUSED))]
        for pruned in self.pruned_numbers.values():
            pruned.update(numbers)
        self.filing.records.update(records)
        self.needs_write = True

    def take(self) -> Changes:
        """Returns the records for the next write. That write must include the state, so that both stay at one index."""
        head, summary = self.head, self.summary
        self.filing.encode_open(head.clock_ms)
        summary.revision, summary.clock_ms = head.revision, head.clock_ms
        self._writing, self.filing.records = self.filing.records, {}
        self._writing |= {HEAD: head.encoded(), SUMMARY: encode(summary)}
        self.needs_write = False
        return self._writing

    def begin_long_write(self) -> None:
        """Keeps the history from reading the store on the event loop until written() is called."""
        self.flush()  # Making the rows of pending entries can read the store.
        self.write_done.clear()

    def written(self) -> None:
        self._writing = {}
        self.write_done.set()

    # -- recording

    def record(self, applied: Applied, state: State, wall_ms: int) -> None:
        """Notes the result of a batch that has just been applied, and the leader's wall clock in it."""
        self.pending.append((applied, state.scalars, wall_ms, bool(state.nodes or state.leases)))

    def flush(self) -> None:
        """Creates the rows for all pending entries."""
        if not self.pending:
            return
        epoch, clock_ms, wall_ms = self._head.epoch, self._head.clock_ms, self._head.wall_ms
        for applied, scalars, entry_wall_ms, has_leases in self.pending:
            lost_ms = (entry_wall_ms - wall_ms) - (scalars.clock_ms - clock_ms)
            has_jumped = scalars.epoch != epoch or abs(lost_ms) > WALL_DRIFT_MS
            if has_jumped or scalars.clock_ms // HOUR_MS != clock_ms // HOUR_MS:
                self.filing.records[number_key(WALL, scalars.clock_ms)] = encode_number(entry_wall_ms)
                if wall_ms and entry_wall_ms:
                    self._add_outage(
                        scalars.clock_ms, wall_ms, lost_ms * has_jumped, is_new_leader=scalars.epoch != epoch
                    )
            epoch, clock_ms, wall_ms = scalars.epoch, scalars.clock_ms, entry_wall_ms
            unused_ms = UNUSED_ENTRY_MS if scalars.version >= versions.RUNS else FOREVER
            self.summary.entry_interval_ms = IDLE_ENTRY_MS if has_leases else unused_ms
            self._add_events(applied, clock_ms)
            for refused in applied.refused:
                self._add_refusal(refused, clock_ms)
            if applied.ended:
                self._add_rows(applied.ended, clock_ms)
        self._head = Head(self.pending[-1][1].revision, 1, 0, epoch, clock_ms, wall_ms)
        self.pending.clear()
        self._demands.forget(clock_ms)

    def _add_outage(self, clock_ms: int, from_unix_ms: int, lost_ms: int, *, is_new_leader: bool) -> None:
        """Explains a reading of the wall clock. If the leader may only have been idle, the outage has no length."""
        interval_ms = self.summary.entry_interval_ms
        is_certain = is_new_leader and interval_ms != FOREVER
        if lost_ms <= (interval_ms + LEADER_CHANGE_MS if is_certain else WALL_DRIFT_MS):
            lost_ms = 0
        elif is_certain:
            self._last_outage_ms = clock_ms
        outage = Outage(clock_ms, from_unix_ms, from_unix_ms + lost_ms, is_certain)
        self.filing.records[number_key(OUTAGES, clock_ms)] = encode(outage)

    def _add_events(self, applied: Applied, clock_ms: int) -> None:
        """Notes the waits that began or ended, and adds a row for each intervention."""
        for event in applied.events:
            if event.kind is _WAITING:
                self._demands.note(event.wants, clock_ms, 1)
            elif event.kind is _GRANTED and event.since_ms < clock_ms:
                self.waited_since[event.token] = event.since_ms
                self.filing.records[number_key(WAITS, event.token)] = encode_number(event.since_ms)
            elif event.kind in INTERVENTION_KINDS:
                self._add_intervention(event)
        for waiter in applied.dequeued:
            self._demands.note(waiter.wants, clock_ms, -1)

    def _add_intervention(self, event: Event) -> None:
        record = intervention_record(event)
        self.filing.records.update(record)
        times = event.clock_ms, event.clock_ms, event.clock_ms
        labels = "", "", "", event.reason, event.by or event.by_identity
        self.filing.add_notable(Row(event.wants, 0, *times, event.kind, *labels, event.revision, size_of(record)))

    def _add_refusal(self, refused: Refused, clock_ms: int) -> None:
        self._demands.note(refused.request.wants, clock_ms, 0)
        self.filing.add_refusal(refused, clock_ms)
        for token in refused.blockers:
            self._count_refusals(token, 1)

    def add_missed_refusals(self, token: int, attempts: int, stored: int) -> None:
        """Adds attempts that a hold turned away during a gap to the number that was `stored` for it."""
        total = self._refused.get(token, stored) + attempts
        self.filing.records[number_key(REFUSED, token)] = encode_number(total)
        if token in self.state.holds:
            self._refused[token] = total

    def _count_refusals(self, token: int, attempts: int) -> None:
        key = number_key(REFUSED, token)
        if token not in self._refused and token <= self.last_unseen_token:
            stored = self.filing.records.get(key) or self._writing.get(key) or self.store.get(key)
            attempts += decode_number(stored) if stored else 0
        total = self._refused[token] = self._refused.get(token, 0) + attempts
        self.filing.records[key] = encode_number(total)

    def _add_rows(self, all_ended: tuple[Ended, ...], clock_ms: int) -> None:
        filing, put_row, demands = self.filing, self._rows.put, self._demands or None
        earliest_ms = max(clock_ms - LONG_HOLD_MS + 1, self._last_outage_ms)
        for ended in all_ended:
            request, event = ended.row, ended.event
            size = put_row(ended, filing.records)
            token = event.token
            if (
                type(request) is Hold
                and event.kind is _RELEASED
                and event.since_ms >= earliest_ms
                and token > self.last_unseen_token
                and token not in self.waited_since
                and token not in self._refused
                and (demands is None or not demands.was_in_the_way(request))
            ):
                filing.add_routine(request.wants, event.revision, event.since_ms, clock_ms, size)
            else:
                self._add_other(ended, size)

    def _add_other(self, ended: Ended, size: int) -> None:
        """Adds a notable row, or leaves a hold to sorting.py if its past is not in memory."""
        request, event, token = ended.row, ended.event, ended.event.token
        has_refused = bool(self._refused.pop(token, 0))
        size += NUMBER_RECORD_BYTES * (has_refused + (token in self.waited_since))
        if 0 < token <= self.last_unseen_token:
            self.filing.records.update([time_record(request.wants, token, event.revision, event.clock_ms)])
            self.has_unsorted = True
            return
        times = self.waited_since.pop(token, event.since_ms), event.since_ms, event.clock_ms
        why = "session ended" if ended.with_session else event.reason
        labels = request.owner, request.key.caller, request.reason, why, event.by or event.by_identity
        self.filing.add_notable(
            Row(request.wants, token, *times, event.kind, *labels, event.revision, size, has_refused=has_refused)
        )


def _load(store: Store) -> tuple[Head, Summary]:
    stored_head, stored_summary = store.get(HEAD), store.get(SUMMARY)
    head = Head.decoded(stored_head) if stored_head else Head(0, 1, 0)
    summary = decode_summary(stored_summary) if stored_summary else Summary()
    if (summary.revision, summary.clock_ms) != (head.revision, head.clock_ms):
        since_ms = head.begin_ms
        if (revision := first_complete_revision(head)) > head.begin:
            first = next(store.scan(TIMES, number_key(TIMES, revision)), None)
            since_ms = decode_time(first[1])[0] if first else head.clock_ms
        summary.inherit(head, since_ms)
    return head._replace(thinned=0, first=1), summary
