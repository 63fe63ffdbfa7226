"""What the history forgets.

Revisions are cut into windows. The last ones stay whole. An older one is thinned: of each name the newest few rows of
the window stay, so that a lock that is taken all the time does not push out one that is taken once a day. Of thinned
windows the newest stay that have a number of rows together, and nothing stays for longer than KEPT_MS.

What stays follows from the rows alone, so that all nodes keep the same. When it is done does not matter.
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
from lockd.raft.history.view import Picture

KEPT_MS = 30 * 24 * 3_600_000
DAY_MS = 24 * 3_600_000

AT_ONCE = 1_000
"""A write takes the rows of no further entry once so many records change in it. Also the rows of a step of
the worker.
"""

T = TypeVar("T")
Changes = dict[bytes, bytes | None]


@dataclass(frozen=True, slots=True)
class Bounds:
    """The same on all nodes."""

    window: int = 50_000
    """Revisions. A hold makes two of them, and two more if it had to wait."""
    recent: int = 4
    """Windows that are whole, beside the present one."""
    a_name: int = 10
    """Rows of a name that stay of a thinned window."""
    rows: int = 100_000
    """In thinned windows."""


IN_MEMORY = Bounds(window=2_000, recent=1, rows=2_000)
"""Of a node that has no disk."""


@dataclass(frozen=True, slots=True)
class Thinned:
    window: int
    changes: list[Changes]
    rows: int
    """That are left."""


class Pruning:
    def __init__(self, history: History, bounds: Bounds) -> None:
        self._history, self._bounds = history, bounds
        self._done = self._now if history.head.revision == 0 else None

    @property
    def is_due(self) -> bool:
        return self._done != self._now

    def begin_again(self) -> None:
        """Older rows came, and are as good as new."""
        self._done = None

    @property
    def _now(self) -> tuple[int, int]:
        head = self._history.head
        return head.revision // self._bounds.window, head.clock_ms // DAY_MS

    async def changes(self) -> AsyncIterator[None]:
        """Prunes. Each step is to be written before the next one begins."""
        self._done = self._now
        history = self._history
        while thinned := await self._thinned():
            for changes in thinned.changes:
                history.put(changes, history.head)
                yield
            end = thinned.window + 1
            whole = end * self._bounds.window if thinned.changes else 0
            head = history.head._replace(thinned=end, whole=max(history.head.whole, whole))
            history.put({number_key(SIZES, thinned.window): encode_number(thinned.rows)}, head)
        first, sizes = await self._in_worker(self._first)
        history.put(sizes, history.head._replace(first=max(first, history.head.first)))
        while outdated := await self._in_worker(_outdated):
            history.put(outdated, history.head)
            yield

    async def _in_worker(self, work: Callable[[Picture], T]) -> T:
        with Picture(self._history) as picture:
            return cast(T, await self._history.offload(partial(work, picture)))

    async def _thinned(self) -> Thinned | None:
        """The next window that has rows and is no longer recent.

        The worker gets it in short steps. A write gives up Python's lock for each record, and may stand still for as
        long as the worker computes.
        """
        with Picture(self._history) as picture:
            steps = self._thin(picture)
            while True:
                found = await self._history.offload(partial(next, steps, None))
                if found is None or isinstance(found, Thinned):
                    return found

    def _thin(self, picture: Picture) -> Iterator[int | Thinned]:
        """Yields the number of rows of each step, and last the result. Nothing where no window is to be thinned."""
        size, head = self._bounds.window, picture.head
        start = next(picture.scan(TIMES, number_key(TIMES, head.thinned * size)), None)
        if start is None or number_of(start[0]) // size >= head.revision // size - self._bounds.recent:
            return
        window = number_of(start[0]) // size
        end = number_key(TIMES, (window + 1) * size)
        times = list(takewhile(lambda item: item[0] < end, picture.scan(TIMES, start[0])))
        seen: Counter[bytes] = Counter()
        changes: list[Changes] = []
        left = in_step = 0
        for key, data in reversed(times):
            if in_step >= AT_ONCE:
                yield in_step
                in_step = 0
            clock_ms, rows = decode_time(data)
            in_step += len(rows)
            kept = self._kept(rows, seen)
            left += len(kept)
            if len(kept) < len(rows):
                if not changes or len(changes[-1]) >= AT_ONCE:
                    changes.append({})
                changes[-1][key] = encode_time(clock_ms, kept) if kept else None
                changes[-1].update(_without(picture, sorted({*rows} - {*kept})))
        yield Thinned(window, changes, left)

    def _kept(self, rows: list[tuple[int, bytes]], seen: Counter[bytes]) -> list[tuple[int, bytes]]:
        """Of one entry's rows those of names that were seldom seen in later ones. A set stays whole."""
        kept: list[tuple[int, bytes]] = []
        for _, same in reversed([(event, list(rows)) for event, rows in groupby(rows, lambda row: row[1][-8:])]):
            names = [key[:-8] for _, key in same]
            if any(seen[name] < self._bounds.a_name for name in names):
                seen.update(names)
                kept += reversed(same)
        return kept[::-1]

    def _first(self, picture: Picture) -> tuple[int, Changes]:
        """The lowest revision that stays, by the number of rows; and the sizes of windows that are gone."""
        size, left, first = self._bounds.window, self._bounds.rows, 1
        sizes = list(picture.scan(SIZES))
        for key, data in reversed(sizes):
            left -= decode_number(data)
            if left < 0:
                first = (number_of(key) + 1) * size
                break
        oldest = next(picture.scan(TIMES, number_key(TIMES, first)), None)
        end = number_of(oldest[0]) // size if oldest else 0
        return first, {key: None for key, _ in sizes if number_of(key) < end}


def _outdated(picture: Picture) -> Changes:
    """What goes next; nothing: that was all."""
    head = picture.head
    since_ms = head.clock_ms - KEPT_MS
    gone: Changes = {}
    for key, data in picture.scan(TIMES):
        clock_ms, rows = decode_time(data)
        if len(gone) >= AT_ONCE or (number_of(key) >= head.first and clock_ms >= since_ms):
            break
        gone[key] = None
        gone.update(_without(picture, rows))
    walls = [key for key, _ in takewhile(lambda item: number_of(item[0]) < since_ms, picture.scan(WALL))]
    gone.update(dict.fromkeys(walls[:-1]))
    return gone


def _without(picture: Picture, rows: Sequence[tuple[int, bytes]]) -> Changes:
    """The keys of these rows, and of what is kept for their tokens."""
    gone: Changes = {key: None for _, key in rows}
    tokens = {token for token, _ in rows if token}
    if tokens:
        end = number_key(WAITS, max(tokens))
        waits = takewhile(lambda item: item[0] <= end, picture.scan(WAITS, number_key(WAITS, min(tokens))))
        gone.update({key: None for key, _ in waits if number_of(key) in tokens})
    return gone
