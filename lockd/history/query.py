"""Reads pages of the history in the worker thread."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from typing import cast

from msgspec import Struct
from msgspec.structs import replace

from lockd.history.by_name import ENDS, decode_past, wants_of
from lockd.history.coverage import Downtime, complete_since_ms, outages
from lockd.history.recorder import History
from lockd.history.records import (
    FOREVER,
    REFUSED,
    ROWS,
    WAITS,
    WALL,
    Cursor,
    cursor_of_end,
    cursor_of_hold,
    decode_number,
    number_of,
)
from lockd.history.view import HistoryView, open_view
from lockd.machine.commands import Slots, Want
from lockd.machine.outcomes import EventKind
from lockd.machine.state import State
from lockd.machine.tables import Asked, Hold

ROWS_PER_STEP = 100
"""A query reads this many rows at a time, and then lets other jobs use the worker thread."""

EXAMINED_MAX = 5_000
"""The maximum number of rows, and of held locks, that one page examines, including those that are filtered out."""

LOOK_BACK_MAX = 1_000
"""The scheduler's holds are sought among this many rows before a run's own. Beyond that, the run is shown without."""

PAGE_BYTES = 512 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryQuery:
    """Selects a page of the history of the lock `name`, or of all locks with `prefix`, starting `after` a cursor."""

    name: str = ""
    prefix: str = ""
    after: Cursor | None = None
    limit: int = 100
    from_wall_ms: int = 0
    until_wall_ms: int = 0
    """Rows that ended before `from_wall_ms` or began after `until_wall_ms` are left out. 0 disables a limit."""
    is_condensed: bool = False
    """Whether each attempt at a scheduled job has one row, without those of its standbys and of its scheduler."""


class HistoryRow(Struct, frozen=True, gc=False, kw_only=True):
    """Describes one hold of a lock, one wait that ended without a grant, or one intervention.

    Times are on the cluster's clock, except for the `*_wall_ms` fields, which are 0 if unknown.
    """

    cursor: Cursor
    wants: tuple[Want, ...]
    token: int
    owner: str
    identity: str
    session: int
    reason: str
    began_ms: int
    waited_ms: int = 0
    """The time that the request waited for its grant, including outages."""
    outage_ms: int = 0
    """The time between `began_ms` and the end for which the cluster had no leader."""
    refused: int = 0
    """The number of attempts that the hold turned away."""
    ended_ms: int = 0
    end: EventKind | None = None
    """How the hold or wait ended, or None if the lock is still held."""
    why: str = ""
    by: str = ""
    by_identity: str = ""
    by_credential: str = ""
    began_wall_ms: int = 0
    ended_wall_ms: int = 0
    slots: tuple[Slots, ...] = ()
    replaces: int = 0
    replaced_by: int = 0
    asked: Asked | None = None
    run_key: str = ""
    run_attempt: int = 0
    succeeded: bool = False
    pause_ms: int = 0
    failure: int = 0
    """The value of the state machine's Failure, or 0."""
    failure_code: int = 0
    stood_by: bool = False
    by_scheduler: bool = False
    merged_tokens: tuple[int, ...] = ()
    """The fencing tokens of the scheduler's holds that this row includes, oldest first."""
    taken_over_ms: int = 0
    """The time at which `token` was granted, if the row includes earlier holds."""

    @property
    def size(self) -> int:
        """Estimates the bytes that the row takes in a response."""
        texts = [self.owner, self.identity, self.reason, self.why, self.by, self.run_key]
        texts += [name for name, _ in self.wants]
        if self.asked:
            texts += self.asked.reason, self.asked.by
        return len("".join(texts).encode()) + 2 * sum([len(slots.held) for slots in self.slots])


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryPage:
    """Contains one page of history rows."""

    rows: list[HistoryRow]
    next: Cursor | None
    """The cursor after which the next page begins, or None if this is the last page."""
    complete_since_ms: int
    """No row that ended after this time is missing. It is 0 if the history is complete."""
    complete_since_wall_ms: int


async def read(history: History, query: HistoryQuery) -> HistoryPage:
    """Returns a page of the history as of now, including the current holds."""
    with await open_view(history) as view:
        held, end = _held(history.state, query)
        reader = _PageReader(view, query, held, end)
        while await history.offload(reader.step):
            pass
        return cast(HistoryPage, await history.offload(reader.page))


def _held(state: State, query: HistoryQuery) -> tuple[list[HistoryRow], Cursor | None]:
    """Returns the current holds in cursor order, and the cursor at which the list was cut off, or None."""
    after, held = query.after, list[HistoryRow]()
    names: Iterable[str] = (query.name,)
    if not query.name:
        names = chain((after.name,) if after else (), state.names_after(query.prefix, after.name if after else ""))
    for examined, name in enumerate(names, 0 if after else 1):  # the previous page has counted after.name
        for token in sorted([*state.lock(name).holders, *state.tree(name).holders], reverse=True):
            cursor = cursor_of_hold(name, token)
            if after is None or cursor > after:
                held.append(_current_row(state.holds[token], cursor))
        if len(held) > query.limit:
            return held, held[-1].cursor
        if examined == EXAMINED_MAX:
            return held, cursor_of_end(name, 0)
    return held, None


def _current_row(hold: Hold, cursor: Cursor) -> HistoryRow:
    return HistoryRow(
        cursor=cursor,
        wants=hold.wants,
        token=hold.token,
        owner=hold.owner,
        identity=hold.key.caller,
        session=hold.session,
        reason=hold.reason,
        began_ms=hold.acquired_ms,
        slots=hold.slots,
        replaces=hold.replaces,
        asked=hold.asked,
        run_key=hold.once.key if hold.once else "",
        run_attempt=hold.run_attempt,
    )


class _PageReader:
    """Builds one page by merging the current holds with the stored rows. It runs in the worker thread."""

    def __init__(self, view: HistoryView, query: HistoryQuery, held: list[HistoryRow], end: Cursor | None) -> None:
        self._view, self._query, self._end = view, query, end
        self._rows: list[HistoryRow] = []
        self._next: Cursor | None = None
        self._examined = self._size = 0
        self._walls: list[tuple[int, int]] = []
        present = ((row.cursor, row) for row in held)
        self._stream = merge(present, self._ended(), key=itemgetter(0))

    def step(self) -> bool:
        """Reads the next rows, and returns False when the page is complete."""
        step_end = self._examined + ROWS_PER_STEP
        for cursor, row in self._stream:
            if self._end and cursor > self._end:
                break
            self._examined += 1
            if row and self._query.is_condensed:
                row = None if self._is_redundant(row) else self._with_scheduler(row)
            if row and self._matches(row := self._completed(row)):
                self._rows.append(row)
                self._size += row.size
            if self._is_full:
                self._next = cursor
                return False
            if self._examined >= step_end:
                return True
        self._next = self._end
        return False

    def page(self) -> HistoryPage:
        since_ms = complete_since_ms(self._view, (self._query.name or self._query.prefix,))
        return HistoryPage(
            rows=self._rows,
            next=self._next,
            complete_since_ms=since_ms,
            complete_since_wall_ms=self._wall(since_ms) if since_ms else 0,
        )

    @property
    def _is_full(self) -> bool:
        return len(self._rows) >= self._query.limit or self._size >= PAGE_BYTES or self._examined >= EXAMINED_MAX

    def _matches(self, row: HistoryRow) -> bool:
        return not self._query.until_wall_ms or row.began_wall_ms <= self._query.until_wall_ms

    def _is_redundant(self, row: HistoryRow) -> bool:
        """Returns whether another row tells what became of this row's run."""
        if row.stood_by or (row.by_scheduler and row.replaced_by):
            return True
        # A run that may overlap also holds a lock for its key, and so is listed under two names.
        job_name = row.wants[0].name
        is_second_name = bool(row.run_key) and row.cursor.name != job_name
        return is_second_name and not self._query.name and job_name.startswith(self._query.prefix)

    def _with_scheduler(self, row: HistoryRow) -> HistoryRow:
        """Extends a run's hold back to the scheduler's grant, wherever the page ends."""
        if not (row.run_key and row.replaces):
            return row
        older = self._view.scan(ROWS + row.cursor.name.encode() + b"\0", row.cursor.key + b"\0")
        for key, data in islice(older, LOOK_BACK_MAX):
            self._examined += 1
            earlier = self._decoded(Cursor.of_key(key), data)
            if earlier.token == row.replaces and earlier.by_scheduler:
                row = replace(
                    row,
                    began_ms=earlier.began_ms,
                    replaces=earlier.replaces,
                    merged_tokens=(earlier.token, *row.merged_tokens),
                    taken_over_ms=row.taken_over_ms or row.began_ms,
                )
            if not row.replaces or earlier.ended_ms < row.began_ms:
                break
        return row

    def _ended(self) -> Iterator[tuple[Cursor, HistoryRow | None]]:
        """Yields the stored rows from the start of the page.

        A row that is too old is yielded as None, and the remaining rows of its lock are skipped because they are older.
        """
        query = self._query
        prefix = ROWS + (query.name.encode() + b"\0" if query.name else query.prefix.encode())
        start: bytes | None = query.after.key + b"\0" if query.after else b""
        while start is not None:
            rows = self._view.scan(prefix, start)
            start = None
            for key, data in rows:
                cursor = Cursor.of_key(key)
                row = self._decoded(cursor, data)
                is_kept = row.ended_ms >= self._view.summary.expired_ms
                if is_kept and (not row.ended_wall_ms or row.ended_wall_ms >= query.from_wall_ms):
                    yield cursor, row
                else:
                    yield cursor, None
                    start = ROWS + cursor.name.encode() + b"\1"
                    break

    def _decoded(self, cursor: Cursor, data: bytes) -> HistoryRow:
        stored = decode_past(cursor.name, data)
        if stored.at:
            stored = decode_past(stored.at, self._view.get(cursor_of_end(stored.at, cursor.revision).key) or b"")
        asked = stored.asked if stored.HasField("asked") else None
        return HistoryRow(
            cursor=cursor,
            wants=wants_of(cursor.name, stored),
            token=stored.token,
            owner=stored.owner,
            identity=stored.identity,
            session=stored.session,
            reason=stored.reason,
            began_ms=stored.since_ms,
            ended_ms=stored.ended_ms,
            end=ENDS[stored.end],
            why=stored.why,
            by=stored.by,
            by_identity=stored.by_identity,
            by_credential=stored.by_credential,
            slots=tuple(Slots(each.name, each.take, each.limit, tuple(each.held)) for each in stored.slots[:]),
            replaces=stored.replaces,
            replaced_by=stored.replaced_by,
            asked=Asked(asked.reason, asked.by, asked.by_identity, asked.since_ms) if asked else None,
            run_key=stored.run_key,
            run_attempt=stored.run_attempt,
            succeeded=stored.succeeded,
            pause_ms=stored.pause_ms,
            failure=stored.failure,
            failure_code=stored.failure_code,
            stood_by=stored.stood_by,
            by_scheduler=stored.by_scheduler,
            ended_wall_ms=self._wall(stored.ended_ms),
        )

    def _completed(self, row: HistoryRow) -> HistoryRow:
        tokens = (*row.merged_tokens, row.token)
        asked_ms = self._view.number(WAITS, tokens[0], row.began_ms) if row.token else row.began_ms
        return replace(
            row,
            waited_ms=row.began_ms - asked_ms + self._downtime.between(asked_ms, row.began_ms),
            outage_ms=self._downtime.between(row.began_ms, row.ended_ms if row.end else FOREVER),
            refused=sum([self._view.number(REFUSED, token) for token in tokens]) if row.token else 0,
            began_wall_ms=self._wall(row.began_ms),
        )

    @cached_property
    def _downtime(self) -> Downtime:
        return Downtime(outages(self._view), 0, FOREVER)

    def _wall(self, clock_ms: int) -> int:
        if not self._walls:
            self._walls = [(0, 0)]
            self._walls += [(number_of(key), decode_number(data)) for key, data in self._view.scan(WALL)]
        noted_ms, wall_ms = self._walls[bisect_right(self._walls, clock_ms, key=itemgetter(0)) - 1]
        return wall_ms + clock_ms - noted_ms if wall_ms else 0
