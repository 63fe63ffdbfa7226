"""Pages of the history, read in parts in the worker thread."""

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
"""Between two parts others have their turn in the worker thread."""

LOOKED_AT_MAX = 5_000
"""Rows, and names of what is held, that a page looks at, whether or not they are asked for."""

PAGE_BYTES = 512 * 1024

_ENDS = {pb.RELEASED: What.RELEASED, pb.EXPIRED: What.EXPIRED, pb.BROKEN: What.BROKEN, pb.LEFT: What.LEFT}
_MODES = {pb.EXCLUSIVE: Mode.EXCLUSIVE, pb.SHARED: Mode.SHARED}


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask:
    """name: of one lock; else of all with this prefix. after: where the page before ended."""

    name: str = ""
    prefix: str = ""
    after: Place | None = None
    limit: int = 100
    from_wall_ms: int = 0
    until_wall_ms: int = 0
    """What ended before, or began after, is left out. 0: nothing is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Past:
    """One hold of one lock, or one wait for it without a grant. Times are on the cluster's clock; a wall clock's are 0
    where it is not known.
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
    """None: it is held."""
    why: str = ""
    by: str = ""
    by_identity: str = ""
    by_credential: str = ""
    began_wall_ms: int = 0
    ended_wall_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    rows: list[Past]
    next: Place | None
    """Where the next page begins: after this. None: there is none."""
    complete_since_ms: int
    """Nothing is missing that ended later. 0: nothing is missing."""
    complete_since_wall_ms: int


async def read(history: History, state: State, ask: Ask) -> Page:
    """Of this moment."""
    held, end = _held(state, ask)
    with Picture(history) as picture:
        reading = _Reading(picture, ask, held, end)
        while await history.offload(reading.go_on):
            pass
        return cast(Page, await history.offload(reading.page))


def _held(state: State, ask: Ask) -> tuple[list[Past], Place | None]:
    """Present holds in the order of their places, and where that ends; None: these are all."""
    after, held = ask.after, list[Past]()
    names: Iterable[str] = (ask.name,)
    if not ask.name:
        names = chain((after.name,) if after else (), state.names_after(ask.prefix, after.name if after else ""))
    for looked_at, name in enumerate(names, 0 if after else 1):  # the page before has looked at after.name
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
    """In the worker thread."""

    def __init__(self, picture: Picture, ask: Ask, held: list[Past], end: Place | None) -> None:
        self._picture, self._ask, self._end = picture, ask, end
        self._rows: list[Past] = []
        self._next: Place | None = None
        self._looked_at = self._size = 0
        self._walls: list[tuple[int, int]] = []
        present = ((past.place, past) for past in held)
        self._stream = merge(present, self._ended(), key=itemgetter(0))

    def go_on(self) -> bool:
        """Reads a part. False: the page is done."""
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
        """What is stored, from the page's beginning on. None: a row that is too old, as the next of its name are."""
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
