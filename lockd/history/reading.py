"""Reads the rows of a period, for reports and background jobs.

Times are on the cluster's clock, and a period excludes its end. Every function raises CodecError for a damaged record.
"""

import struct
from collections.abc import Iterable, Iterator
from heapq import merge

from lockd.history.by_name import ENDS, decode_past, pointers, size_of, wants_of
from lockd.history.records import (
    BLOCKS,
    FOREVER,
    LENGTH_CLASSES,
    LONG_HOLD_MS,
    MINUTE_MS,
    NOTABLE,
    REFUSED,
    TIMES,
    WAITS,
    Block,
    Brief,
    Cursor,
    Row,
    decode_block,
    decode_row,
    decode_time,
    notable_key,
    number_key,
    part_key,
    row_key,
)
from lockd.history.view import HistoryView
from lockd.machine.outcomes import EventKind
from lockd.machine.tables import Hold, Waiter
from lockd.raft.errors import CodecError
from lockd.wording import actor


def notable(view: HistoryView, from_ms: int, until_ms: int) -> Iterator[Row | None]:
    """Yields the notable rows that overlap a period, or whose waits do, and None for each row that it passes over.

    Rows that have not been sorted yet are included, because they may be notable.
    """
    from_ms = max(from_ms, view.summary.expired_ms)
    for length_class in range(len(LENGTH_CLASSES)):
        for row in of_class(view, length_class, from_ms, until_ms):
            yield row if row.asked_ms < until_ms else None
    for _, clock_ms, keys in unsorted(view):
        yield None
        for key in keys if clock_ms >= from_ms else ():
            found = unsorted_row(view, key)
            yield found if found and found.asked_ms < until_ms else None


def newest_first(view: HistoryView, from_ms: int = 0, until_ms: int = FOREVER) -> Iterator[Row]:
    """Yields the rows in NOTABLE that overlap a period, and some later ones, in order of their ends."""
    classes = [of_class(view, each, from_ms, until_ms) for each in range(len(LENGTH_CLASSES))]
    return merge(*classes, key=lambda row: -row.ended_ms)


def of_class(view: HistoryView, length_class: int, from_ms: int, until_ms: int) -> Iterator[Row]:
    """Yields the rows of one length class whose ends allow them to overlap a period, newest first."""
    start = notable_key(length_class, max(0, min(FOREVER, until_ms) + LENGTH_CLASSES[length_class]))
    for _, data in view.scan(NOTABLE + bytes([length_class]), start):
        row = decode_row(data)
        if row.ended_ms < from_ms:
            return
        yield row


def current(view: HistoryView, holds: Iterable[Hold], waiters: Iterable[Waiter], now_ms: int) -> Iterator[Row]:
    """Yields a row that lasts until `now_ms` for each hold and waiter that was current when the view was made."""
    for hold in holds:
        token, began_ms = hold.token, hold.acquired_ms
        if token > view.last_unseen_token:
            asked_ms = view.waited_since.get(token, began_ms)
        else:
            asked_ms = view.number(WAITS, token, began_ms)
        yield Row(hold.wants, token, asked_ms, began_ms, now_ms, None, hold.owner, hold.key.caller, hold.reason)
    for each in waiters:
        yield Row(each.wants, 0, each.since_ms, each.since_ms, now_ms, None, each.owner, each.key.caller, each.reason)


def blocks(view: HistoryView, from_ms: int, until_ms: int, prefixes: tuple[str, ...]) -> Iterator[Block]:
    """Yields the blocks that overlap a period, and that can have names with these prefixes or tree locks above them."""
    from_ms = max(from_ms, view.summary.expired_ms)
    for part in view.summary.parts_under(prefixes):
        for _, block in blocks_of(view, part, from_ms):
            if block.until_ms // MINUTE_MS > (until_ms + LONG_HOLD_MS) // MINUTE_MS:
                break
            if block.until_ms >= from_ms and block.from_ms < until_ms:
                yield block


def blocks_of(view: HistoryView, part: str, from_ms: int) -> Iterator[tuple[bytes, Block]]:
    """Yields the keys and blocks of a part, from the minute of this time on. A minute's total precedes its rows."""
    prefix = part_key(BLOCKS, part)
    for key, data in view.scan(prefix, number_key(prefix, from_ms // MINUTE_MS)):
        yield key, decode_block(data)


def routine_row(view: HistoryView, brief: Brief) -> Row | None:
    """Returns the row of a routine hold, or None if it is gone."""
    return _named_row(view, row_key(brief.names[0], brief.revision))


def unsorted(view: HistoryView, start: bytes = b"") -> Iterator[tuple[bytes, int, list[bytes]]]:
    """Yields the key and the time of each record in TIMES, and the keys of its rows, without a set's pointers.

    An older release can list a row twice after a backfill. Only the first mention counts.
    """
    seen, seen_ms = set[bytes](), 0
    for time_key, data in view.scan(TIMES, start):
        try:
            clock_ms, rows = decode_time(data)
        except (struct.error, ValueError) as error:
            raise CodecError(f"a record of the history is damaged: {error}") from error
        if clock_ms != seen_ms:
            seen, seen_ms = set(), clock_ms
        keys = []
        for _, key in rows:
            if key[-8:] not in seen:
                seen.add(key[-8:])
                keys.append(key)
        yield time_key, clock_ms, keys


def unsorted_row(view: HistoryView, key: bytes) -> Row | None:
    """Returns the row with this key in ROWS, including its wait, or None if it is gone."""
    row = _named_row(view, key)
    if row and row.token:
        row.asked_ms = view.number(WAITS, row.token, row.began_ms)
        row.has_refused = bool(view.number(REFUSED, row.token))
    return row


def breaker(view: HistoryView, row: Row) -> str:
    """Names who broke a hold. A notable row has only their label, so this reads their identity from ROWS."""
    name = row.wants[0].name
    data = view.get(row_key(name, row.revision)) if row.end is EventKind.BROKEN else None
    return actor(row.by, decode_past(name, data).by_identity) if data else row.by


def _named_row(view: HistoryView, key: bytes) -> Row | None:
    data, cursor = view.get(key), Cursor.of_key(key)
    if data is None:
        return None
    stored = decode_past(cursor.name, data)
    wants, revision = wants_of(cursor.name, stored), cursor.revision
    times = stored.since_ms, stored.since_ms, stored.ended_ms
    labels = stored.owner, stored.identity, stored.reason, stored.why, stored.by or stored.by_identity
    size = len(key) + len(data) + (size_of(pointers(wants, revision)) if len(wants) > 1 else 0)
    return Row(wants, stored.token, *times, ENDS[stored.end], *labels, revision, size)
