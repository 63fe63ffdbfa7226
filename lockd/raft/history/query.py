"""Reads pages of the history in the worker thread."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from typing import cast

from google.protobuf.message import DecodeError

from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import What
from lockd.machine.state import State
from lockd.machine.tables import Hold
from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError
from lockd.raft.history.pruning import KEPT_MS
from lockd.raft.history.recorder import History
from lockd.raft.history.records import (
    ROWS,
    TIMES,
    WAITS,
    WALL,
    Place,
    decode_number,
    decode_time,
    number_key,
    number_of,
    place_of_end,
    place_of_hold,
)
from lockd.raft.history.view import Picture

ROWS_A_PART = 100
"""A query reads this many rows at a time, and then lets other jobs use the worker thread."""

LOOKED_AT_MAX = 5_000
"""The maximum number of rows, and of held locks, that one page examines, including those that are filtered out."""

PAGE_BYTES = 512 * 1024

_ENDS = {pb.RELEASED: What.RELEASED, pb.EXPIRED: What.EXPIRED, pb.BROKEN: What.BROKEN, pb.LEFT: What.LEFT}
_MODES = {pb.EXCLUSIVE: Mode.EXCLUSIVE, pb.SHARED: Mode.SHARED}


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask:
    """Selects a page of the history of the lock `name`, or of all locks with `prefix`, starting `after` a cursor."""

    name: str = ""
    prefix: str = ""
    after: Place | None = None
    limit: int = 100
    from_wall_ms: int = 0
    until_wall_ms: int = 0
    """Rows that ended before `from_wall_ms` or began after `until_wall_ms` are left out. 0 disables a limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Past:
    """Describes one hold of a lock, or one wait that ended without a grant.

    Times are on the cluster's clock, except for the `*_wall_ms` fields, which are 0 if unknown.
    """

    place: Place
    wants: tuple[Want, ...]
    token: int
    owner: str
    identity: str
    session: int
    reason: str
    began_ms: int
    waited_ms: int = 0
    ended_ms: int = 0
    end: What | None = None
    """How the hold or wait ended, or None if the lock is still held."""
    why: str = ""
    by: str = ""
    by_identity: str = ""
    by_credential: str = ""
    began_wall_ms: int = 0
    ended_wall_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """Holds one page of history rows."""

    rows: list[Past]
    next: Place | None
    """The cursor after which the next page begins, or None if this is the last page."""
    complete_since_ms: int
    """No row that ended after this time is missing. It is 0 if the history is complete."""
    complete_since_wall_ms: int


async def read(history: History, state: State, ask: Ask) -> Page:
    """Returns a page of the history as of now, including the current holds."""
    held, end = _held(state, ask)
    with Picture(history) as picture:
        reading = _Reading(picture, ask, held, end)
        while await history.offload(reading.go_on):
            pass
        return cast(Page, await history.offload(reading.page))


def _held(state: State, ask: Ask) -> tuple[list[Past], Place | None]:
    """Returns the current holds in cursor order, and the cursor at which the list was cut off, or None."""
    after, held = ask.after, list[Past]()
    names: Iterable[str] = (ask.name,)
    if not ask.name:
        names = chain((after.name,) if after else (), state.names_after(ask.prefix, after.name if after else ""))
    for looked_at, name in enumerate(names, 0 if after else 1):  # the previous page has counted after.name
        for token in reversed(state.lock(name).holders):
            place = place_of_hold(name, token)
            if after is None or place > after:
                held.append(_present(state.holds[token], place))
        if len(held) > ask.limit:
            return held, held[-1].place
        if looked_at == LOOKED_AT_MAX:
            return held, place_of_end(name, 0)
    return held, None


def _present(hold: Hold, place: Place) -> Past:
    return Past(
        place=place,
        wants=hold.wants,
        token=hold.token,
        owner=hold.owner,
        identity=hold.key.caller,
        session=hold.session,
        reason=hold.reason,
        began_ms=hold.acquired_ms,
    )


class _Reading:
    """Builds one page by merging the current holds with the stored rows. It runs in the worker thread."""

    def __init__(self, picture: Picture, ask: Ask, held: list[Past], end: Place | None) -> None:
        self._picture, self._ask, self._end = picture, ask, end
        self._rows: list[Past] = []
        self._next: Place | None = None
        self._looked_at = self._size = 0
        self._walls: list[tuple[int, int]] = []
        present = ((past.place, past) for past in held)
        self._stream = merge(present, self._ended(), key=itemgetter(0))

    def go_on(self) -> bool:
        """Reads the next rows, and returns False when the page is complete."""
        for place, past in islice(self._stream, ROWS_A_PART):
            if self._end and place > self._end:
                break
            self._looked_at += 1
            if past and self._is_asked_for(past := self._completed(past)):
                self._rows.append(past)
            if self._is_full:
                self._next = place
                return False
            if self._looked_at % ROWS_A_PART == 0:
                return True
        self._next = self._end
        return False

    def page(self) -> Page:
        since_ms = self._complete_since_ms()
        return Page(
            rows=self._rows,
            next=self._next,
            complete_since_ms=since_ms,
            complete_since_wall_ms=self._wall(since_ms) if since_ms else 0,
        )

    @property
    def _is_full(self) -> bool:
        return len(self._rows) >= self._ask.limit or self._size >= PAGE_BYTES or self._looked_at >= LOOKED_AT_MAX

    def _is_asked_for(self, past: Past) -> bool:
        return not self._ask.until_wall_ms or past.began_wall_ms <= self._ask.until_wall_ms

    def _ended(self) -> Iterator[tuple[Place, Past | None]]:
        """Yields the stored rows from the start of the page.

        A row that is too old is yielded as None, and the remaining rows of its lock are skipped because they are older.
        """
        ask, head = self._ask, self._picture.head
        prefix = ROWS + (ask.name.encode() + b"\0" if ask.name else ask.prefix.encode())
        start: bytes | None = ask.after.key + b"\0" if ask.after else b""
        while start is not None:
            rows = self._picture.scan(prefix, start)
            start = None
            for key, data in rows:
                place = Place.of_key(key)
                past = self._decoded(place, data)
                is_kept = place.revision >= head.first and past.ended_ms >= head.clock_ms - KEPT_MS
                if is_kept and (not past.ended_wall_ms or past.ended_wall_ms >= ask.from_wall_ms):
                    self._size += len(data)
                    yield place, past
                else:
                    yield place, None
                    start = ROWS + place.name.encode() + b"\1"
                    break

    def _decoded(self, place: Place, data: bytes) -> Past:
        try:
            row = pb.Past.FromString(data)
            if row.at:
                row = pb.Past.FromString(self._picture.get(place_of_end(row.at, place.revision).key) or b"")
        except DecodeError as error:
            raise CodecError(f"a row of the history of {place.name!r}: {error}") from error
        wants = tuple(Want(want.name, _MODES[want.mode]) for want in row.wants)
        return Past(
            place=place,
            wants=wants or (Want(place.name, Mode.EXCLUSIVE),),
            token=row.token,
            owner=row.owner,
            identity=row.identity,
            session=row.session,
            reason=row.reason,
            began_ms=row.since_ms,
            ended_ms=row.ended_ms,
            end=_ENDS[row.end],
            why=row.why,
            by=row.by,
            by_identity=row.by_identity,
            by_credential=row.by_credential,
            ended_wall_ms=self._wall(row.ended_ms),
        )

    def _completed(self, past: Past) -> Past:
        since = self._picture.get(number_key(WAITS, past.token)) if past.token else None
        waited_ms = past.began_ms - decode_number(since) if since else 0
        return replace(past, waited_ms=waited_ms, began_wall_ms=self._wall(past.began_ms))

    def _wall(self, clock_ms: int) -> int:
        if not self._walls:
            self._walls = [(0, 0)]
            self._walls += [(number_of(key), decode_number(data)) for key, data in self._picture.scan(WALL)]
        noted_ms, wall_ms = self._walls[bisect_right(self._walls, clock_ms, key=itemgetter(0)) - 1]
        return wall_ms + clock_ms - noted_ms if wall_ms else 0

    def _complete_since_ms(self) -> int:
        head = self._picture.head
        since_ms = max(0, head.clock_ms - KEPT_MS)
        if head.begin > 1:
            since_ms = max(since_ms, head.begin_ms)
        revision = max(head.whole, head.first)
        if revision > max(1, head.begin):
            data = next(self._picture.scan(TIMES, number_key(TIMES, revision)), (b"", b""))[1]
            since_ms = max(since_ms, decode_time(data)[0] if data else head.clock_ms)
        return since_ms
