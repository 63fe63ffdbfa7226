"""Keeps the history within its limits.

Routine rows are replaced by totals when they are old, or when their part has more than its share of the space. Notable
rows that do not fit are dropped by incident (incidents.py), and their periods are recorded as unknown. Everything is
deleted once it is older than the time for notable rows.
"""

import sys
from array import array
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from itertools import chain, takewhile

from lockd.config.values import HistoryLimits
from lockd.history import jobs, reading
from lockd.history.coverage import merged
from lockd.history.incidents import Incidents
from lockd.history.recorder import History
from lockd.history.records import (
    DROPPED,
    FOREVER,
    HOUR_MS,
    LENGTH_CLASSES,
    MINUTE_MS,
    OUTAGES,
    REFUSED,
    WAITS,
    WALL,
    Block,
    Changes,
    Periods,
    Row,
    decode_periods,
    encode,
    number_key,
    number_of,
    part_key,
    row_key,
)
from lockd.history.retention import fair_share
from lockd.history.view import HistoryView, open_view

ROUTINE_FILL = 0.9
NOTABLE_FILL = 0.8
"""Pruning frees space down to these fractions of the limits. Choosing incidents reads all of them, so it is rare."""


class Pruning:
    """Prunes the history when it exceeds a size limit, and otherwise about once an hour."""

    def __init__(self, history: History) -> None:
        self._history, self._retention = history, history.retention
        self._pruned_period = self._period if history.head.revision == 0 else None

    @property
    def is_due(self) -> bool:
        return self._pruned_period != self._period or self._has_excess_routine or self._has_excess_notable

    @property
    def _period(self) -> int:
        shortest_ms = min(self._retention.routine_ms, self._retention.notable_ms)
        return self._history.head.clock_ms // min(HOUR_MS, shortest_ms // 4 + 1)

    @property
    def _has_excess_routine(self) -> bool:
        return self._history.summary.routine_bytes > self._retention.routine_bytes

    @property
    def _has_excess_notable(self) -> bool:
        return self._history.summary.notable_bytes > self._retention.notable_bytes

    async def changes(self) -> AsyncIterator[None]:
        """Prunes the history, and yields after each change so that the caller can write it."""
        if self._pruned_period != self._period:
            self._pruned_period = self._period
            async for _ in self._run(_expire):
                yield
        async for _ in self._run(_count_routine):
            yield
        if self._has_excess_notable:
            async for _ in self._run(self._incidents_job):
                yield

    async def _run(self, job: Callable[[HistoryView, HistoryLimits], jobs.Steps]) -> AsyncIterator[None]:
        with await open_view(self._history) as view:
            self._history.filing.close_blocks()
            async for _ in jobs.run(self._history, job(view, self._retention)):
                yield

    def _incidents_job(self, view: HistoryView, retention: HistoryLimits) -> jobs.Steps:
        state = self._history.state
        current = reading.current(view, list(state.holds.values()), list(state.waiters.values()), view.head.clock_ms)
        return _drop_incidents(view, retention, current)


class _Removal:
    """Collects a job's deletions, and applies them in batches together with their effect on the summary."""

    def __init__(self) -> None:
        self._clear()

    def _clear(self) -> None:
        self.records: Changes = {}
        self.notable_bytes = self._revision = 0
        self._blocks: list[Block] = []
        self.dropped_ms: Counter[str] = Counter()

    def if_full(self) -> jobs.Change | None:
        """Returns the change to make if enough has been collected for one write."""
        return self._apply if len(self.records) >= jobs.STEP_RECORDS else None

    def rest(self) -> jobs.Change | None:
        return self._apply if self.records or self.notable_bytes else None

    def add_row(self, row: Row) -> None:
        self.records[row.key] = None
        if not row.attempts:
            self.records.update({row_key(name, row.revision): None for name, _ in row.wants})
        if row.has_refused:
            self.records[number_key(REFUSED, row.token)] = None
        if row.asked_ms < row.began_ms:
            self.records[number_key(WAITS, row.token)] = None
        self.notable_bytes += row.size
        self._revision = max(self._revision, row.revision)

    def add_block(self, key: bytes, block: Block) -> None:
        self.records[key] = None
        self.records.update({row_key(name, brief.revision): None for brief in block.briefs() for name in brief.names})
        self._blocks.append(block)
        self._revision = max(self._revision, block.last_revision)

    def _apply(self, history: History) -> None:
        history.put(self.records)
        summary = history.summary
        summary.notable_bytes -= self.notable_bytes
        summary.pruned_revision = max(summary.pruned_revision, self._revision)
        for block in self._blocks:
            part = summary.part(block.part)
            part.routine_bytes -= block.size
            part.counted_ms = max(part.counted_ms, block.until_ms)
            if block.size:
                part.oldest_ms = block.until_ms
        for name, ended_ms in self.dropped_ms.items():
            part = summary.part(name)
            part.dropped_ms, part.newest_ms = max(part.dropped_ms, ended_ms), max(part.newest_ms, ended_ms)
        self._clear()


# -- routine rows


def _count_routine(view: HistoryView, retention: HistoryLimits) -> jobs.Steps:
    """Replaces the oldest routine rows of each part by totals, as far as the limits require."""
    summary, removal, share = view.summary, _Removal(), FOREVER
    if summary.routine_bytes > retention.routine_bytes:
        sizes = [part.routine_bytes for part in summary.parts.values()]
        share = fair_share(sizes, int(ROUTINE_FILL * retention.routine_bytes))
    oldest_ms = view.head.clock_ms - retention.routine_ms
    for name, part in summary.parts.items():
        size, total = part.routine_bytes, None
        if not size or (size <= share and part.oldest_ms >= oldest_ms):
            continue
        for key, block in reading.blocks_of(view, name, part.oldest_ms):
            if not block.has_rows:
                total = block
            elif size <= share and block.until_ms >= oldest_ms:
                break
            elif block.size:
                total = block.added_to(total if total and total.minute_key == block.minute_key else None)
                removal.add_block(key, block)
                removal.records[number_key(block.minute_key, 0)] = encode(total)
                size -= block.size
            yield removal.if_full()
    yield removal.rest()


# -- notable rows


def _drop_incidents(view: HistoryView, retention: HistoryLimits, current: Iterable[Row]) -> jobs.Steps:
    """Reads all notable rows twice: first to choose incidents, and then to delete their rows."""
    incidents, numbers, parts = Incidents(), array("i"), list[str]()
    removal = _DroppedRows(view, retention.parts)
    removal.notable_bytes = view.summary.notable_bytes  # What is left of this after the loop corrects the summary.
    for row in chain(current, reading.newest_first(view)):
        number = yield from incidents.add(row)
        if number == len(parts):
            parts.append(sys.intern(view.summary.part_of(row.wants[0].name, retention.parts)))
        if row.end:
            numbers.append(number)
            removal.notable_bytes -= row.size
    kept = yield from incidents.fit(int(NOTABLE_FILL * retention.notable_bytes), parts)

    unread = incidents.sizes
    collected: defaultdict[int, list[Row]] = defaultdict(list)
    for number, row in zip(map(incidents.find, numbers), reading.newest_first(view), strict=True):
        unread[number] -= row.size
        kept[number] -= row.size
        if kept[number] < 0:
            collected[number].append(row)
            # Unless an incident is large, it is deleted in one write, so that no reader or crash sees a part of it.
            if not unread[number] or len(collected[number]) * len(row.wants) >= jobs.STEP_RECORDS // 4:
                removal.drop(collected.pop(number))
        yield removal.if_full()
    yield removal.rest()


class _DroppedRows(_Removal):
    """Deletes notable rows before their time, and records the periods that are then unknown."""

    def __init__(self, view: HistoryView, parts_max: int) -> None:
        super().__init__()
        self._view, self._parts_max = view, parts_max
        self._written: dict[bytes, bytes] = {}

    def _apply(self, history: History) -> None:
        history.summary.other_starts |= self._view.summary.other_starts
        super()._apply(history)

    def drop(self, rows: list[Row]) -> None:
        periods: defaultdict[tuple[str, int], Periods] = defaultdict(list)
        for row in rows:
            self.add_row(row)
            for part in sorted({self._view.summary.part_of(name, self._parts_max) for name, _ in row.wants}):
                periods[part, row.ended_ms // HOUR_MS].append((row.asked_ms, row.ended_ms))
                self.dropped_ms[part] = max(self.dropped_ms[part], row.ended_ms)
        for (part, hour), new in periods.items():
            key = number_key(part_key(DROPPED, part), hour)
            before = self._written.get(key) or self._view.find(key)
            self.records[key] = self._written[key] = encode(merged(new + (decode_periods(before) if before else [])))


# -- age


def _expire(view: HistoryView, retention: HistoryLimits) -> jobs.Steps:
    """Deletes everything that ended before the time for notable rows."""
    before_ms = max(view.summary.expired_ms, view.head.clock_ms - retention.notable_ms)
    if not before_ms:
        return
    yield partial(_begin_expiry, before_ms)
    removal = _Removal()
    for length_class, length_ms in enumerate(LENGTH_CLASSES):
        for row in reading.of_class(view, length_class, 0, before_ms - 1 - length_ms):
            removal.add_row(row)
            yield removal.if_full()
    for part in view.summary.parts:
        for key, block in reading.blocks_of(view, part, 0):
            if block.until_ms // MINUTE_MS >= before_ms // MINUTE_MS:
                break
            removal.add_block(key, block)
            yield removal.if_full()
        removal.records.update(dict.fromkeys(_keys_below(view, part_key(DROPPED, part), before_ms // HOUR_MS)))
        yield removal.if_full()
    removal.records.update(dict.fromkeys(_keys_below(view, OUTAGES, before_ms)))
    removal.records.update(dict.fromkeys(_keys_below(view, WALL, before_ms)[:-1]))
    yield removal.rest()
    yield partial(_forget_parts, before_ms // HOUR_MS * HOUR_MS)


def _keys_below(view: HistoryView, table: bytes, number: int) -> list[bytes]:
    return [key for key, _ in takewhile(lambda record: number_of(record[0]) < number, view.scan(table))]


def _begin_expiry(before_ms: int, history: History) -> None:
    summary = history.summary
    summary.expired_ms = before_ms
    summary.gaps = [gap for gap in summary.gaps if gap.until_ms >= before_ms]


def _forget_parts(before_ms: int, history: History) -> None:
    """Makes room for new parts by removing those that have no records left."""
    summary = history.summary
    summary.parts = {name: part for name, part in summary.parts.items() if part.newest_ms >= before_ms}
