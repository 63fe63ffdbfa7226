"""Removes old rows from the history.

Revisions are grouped into windows, and the most recent windows are kept complete. An older window is thinned to the
newest few rows of each lock, so that a busy lock does not push out one that is taken once a day. The oldest thinned
windows are dropped when they exceed a total number of rows, and no row is kept for longer than KEPT_MS.

The result depends only on the rows and not on when pruning runs, so all nodes keep the same history.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby, takewhile
from typing import TypeVar, cast

from lockd.raft.history.recorder import History
from lockd.raft.history.records import (
    SIZES,
    TIMES,
    WAITS,
    WALL,
    decode_number,
    decode_time,
    encode_number,
    encode_time,
    number_key,
    number_of,
)
from lockd.raft.history.view import HistoryView

KEPT_MS = 30 * 24 * 3_600_000
DAY_MS = 24 * 3_600_000

STEP_RECORDS = 1_000
"""The approximate number of records that one write changes, and of rows that one step in the worker examines."""

T = TypeVar("T")
Changes = dict[bytes, bytes | None]


@dataclass(frozen=True, slots=True)
class Retention:
    """Sets how much history is retained. All nodes must use the same values."""

    window: int = 50_000
    """The number of revisions in a window. A hold takes two revisions, and two more if it had to wait."""
    recent: int = 4
    """The number of windows that are kept complete, in addition to the current one."""
    rows_per_name: int = 10
    """The number of rows per lock that a thinned window keeps."""
    rows: int = 100_000
    """The maximum number of rows in all thinned windows together."""


IN_MEMORY = Retention(window=2_000, recent=1, rows=2_000)
"""The smaller retention limits of a node that keeps its data in memory."""


@dataclass(frozen=True, slots=True)
class Thinned:
    """Holds the changes that thin one window, split into writes."""

    window: int
    changes: list[Changes]
    rows: int
    """The number of rows that remain in the window."""


class Pruning:
    """Prunes the history whenever a new window or a new day begins."""

    def __init__(self, history: History, retention: Retention) -> None:
        self._history, self._retention = history, retention
        self._pruned_period = self._period if history.head.revision == 0 else None

    @property
    def is_due(self) -> bool:
        return self._pruned_period != self._period

    def reset(self) -> None:
        """Makes pruning due again, because a backfill has added old rows."""
        self._pruned_period = None

    @property
    def _period(self) -> tuple[int, int]:
        head = self._history.head
        return head.revision // self._retention.window, head.clock_ms // DAY_MS

    async def changes(self) -> AsyncIterator[None]:
        """Prunes the history, yielding after each step so that the caller can write its changes."""
        self._pruned_period = self._period
        history = self._history
        while thinned := await self._thin_next():
            for changes in thinned.changes:
                history.put(changes, history.head)
                yield
            end = thinned.window + 1
            unthinned_from = end * self._retention.window if thinned.changes else 0
            head = history.head._replace(thinned=end, unthinned_from=max(history.head.unthinned_from, unthinned_from))
            history.put({number_key(SIZES, thinned.window): encode_number(thinned.rows)}, head)
        first, sizes = await self._in_worker(self._first_kept)
        history.put(sizes, history.head._replace(first=max(first, history.head.first)))
        while outdated := await self._in_worker(_outdated):
            history.put(outdated, history.head)
            yield

    async def _in_worker(self, work: Callable[[HistoryView], T]) -> T:
        with HistoryView(self._history) as view:
            return cast(T, await self._history.offload(partial(work, view)))

    async def _thin_next(self) -> Thinned | None:
        """Computes the thinning of the next non-empty window that is no longer recent, or returns None.

        The worker runs it in short steps. A write to the store releases the GIL for each record, and could otherwise
        stall for as long as the worker computes.
        """
        with HistoryView(self._history) as view:
            steps = self._thin(view)
            while True:
                found = await self._history.offload(partial(next, steps, None))
                if found is None or isinstance(found, Thinned):
                    return found

    def _thin(self, view: HistoryView) -> Iterator[int | Thinned]:
        """Yields the row count of each step and then the result, or nothing if no window needs thinning."""
        size, head = self._retention.window, view.head
        start = next(view.scan(TIMES, number_key(TIMES, head.thinned * size)), None)
        if start is None or number_of(start[0]) // size >= head.revision // size - self._retention.recent:
            return
        window = number_of(start[0]) // size
        end = number_key(TIMES, (window + 1) * size)
        times = list(takewhile(lambda item: item[0] < end, view.scan(TIMES, start[0])))
        seen: Counter[bytes] = Counter()
        changes: list[Changes] = []
        left = in_step = 0
        for key, data in reversed(times):
            if in_step >= STEP_RECORDS:
                yield in_step
                in_step = 0
            clock_ms, rows = decode_time(data)
            in_step += len(rows)
            kept = self._kept(rows, seen)
            left += len(kept)
            if len(kept) < len(rows):
                if not changes or len(changes[-1]) >= STEP_RECORDS:
                    changes.append({})
                changes[-1][key] = encode_time(clock_ms, kept) if kept else None
                changes[-1].update(_deletions(view, sorted({*rows} - {*kept})))
        yield Thinned(window, changes, left)

    def _kept(self, rows: list[tuple[int, bytes]], seen: Counter[bytes]) -> list[tuple[int, bytes]]:
        """Returns the rows of one entry whose locks are still under the per-lock limit. A set is kept or dropped
        whole.
        """
        kept: list[tuple[int, bytes]] = []
        for _, same in reversed([(event, list(rows)) for event, rows in groupby(rows, lambda row: row[1][-8:])]):
            names = [key[:-8] for _, key in same]
            if any(seen[name] < self._retention.rows_per_name for name in names):
                seen.update(names)
                kept += reversed(same)
        return kept[::-1]

    def _first_kept(self, view: HistoryView) -> tuple[int, Changes]:
        """Returns the lowest revision that the row limit keeps, and deletions for the sizes of dropped windows."""
        size, left, first = self._retention.window, self._retention.rows, 1
        sizes = list(view.scan(SIZES))
        for key, data in reversed(sizes):
            left -= decode_number(data)
            if left < 0:
                first = (number_of(key) + 1) * size
                break
        oldest = next(view.scan(TIMES, number_key(TIMES, first)), None)
        end = number_of(oldest[0]) // size if oldest else 0
        return first, {key: None for key, _ in sizes if number_of(key) < end}


def _outdated(view: HistoryView) -> Changes:
    """Returns the next batch of deletions for rows that are too old. It is empty when none remain."""
    head = view.head
    since_ms = head.clock_ms - KEPT_MS
    deletions: Changes = {}
    for key, data in view.scan(TIMES):
        clock_ms, rows = decode_time(data)
        if len(deletions) >= STEP_RECORDS or (number_of(key) >= head.first and clock_ms >= since_ms):
            break
        deletions[key] = None
        deletions.update(_deletions(view, rows))
    walls = [key for key, _ in takewhile(lambda item: number_of(item[0]) < since_ms, view.scan(WALL))]
    deletions.update(dict.fromkeys(walls[:-1]))
    return deletions


def _deletions(view: HistoryView, rows: Sequence[tuple[int, bytes]]) -> Changes:
    """Returns the deletions for these rows and for the wait records of their fencing tokens."""
    deletions: Changes = {key: None for _, key in rows}
    tokens = {token for token, _ in rows if token}
    if tokens:
        end = number_key(WAITS, max(tokens))
        waits = takewhile(lambda item: item[0] <= end, view.scan(WAITS, number_key(WAITS, min(tokens))))
        deletions.update({key: None for key, _ in waits if number_of(key) in tokens})
    return deletions
