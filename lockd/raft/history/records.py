"""Defines the keys and values of the history's records. All keys start with HISTORY.

table  key              value
ROWS   name, 0, number  One hold or wait that has ended. The number is 2^64 - 1 minus the revision of its last event, so
                        that the newest row sorts first.
TIMES  revision         The cluster's clock at one entry, and the keys of the rows that the entry added.
WAITS  fencing token    The time when the wait for this grant began.
WALL   cluster's clock  The leader's wall clock at that time, or 0 if unknown.
SIZES  window           The number of rows that remain in a thinned window.
HEAD                    The range that the history covers (see Head).
"""

import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import asdict

from lockd.machine.commands import Mode
from lockd.machine.outcomes import Ended, EventKind
from lockd.machine.tables import Hold
from lockd.proto import log_pb2 as pb

HISTORY = b"p/"
ROWS, TIMES, WAITS, WALL, SIZES, HEAD = b"p/r", b"p/t", b"p/w", b"p/c", b"p/s", b"p/h"

_ROW_KEY = ROWS + b"%b\0%b"
_NUMBER = struct.Struct(">Q")
_HEAD = struct.Struct(">9Q")
_LAST = 2**64 - 1
_TOKENS = 2**53

STORED_MODES = {
    Mode.EXCLUSIVE: pb.EXCLUSIVE,
    Mode.SHARED: pb.SHARED,
    Mode.SLOTS: pb.SLOTS,
    Mode.EXCLUSIVE_TREE: pb.EXCLUSIVE_TREE,
    Mode.SHARED_TREE: pb.SHARED_TREE,
}
STORED_ENDS = {
    EventKind.RELEASED: pb.RELEASED,
    EventKind.EXPIRED: pb.EXPIRED,
    EventKind.BROKEN: pb.BROKEN,
    EventKind.LEFT: pb.LEFT,
}


class Head(NamedTuple):
    """Describes the range of revisions that this node's history covers."""

    revision: int
    """The revision of the last event in the history."""
    begin: int
    """This node has recorded every row that ended at or after this revision."""
    begin_ms: int
    """The cluster's clock just before revision `begin`."""
    epoch: int = 0
    clock_ms: int = 0
    wall_ms: int = 0
    """The leader's wall clock at the last entry. `epoch` and `clock_ms` describe the same entry."""
    thinned: int = 0
    """The number of the first window that has not been thinned."""
    unthinned_from: int = 1
    """Thinning has removed no row that ended at or after this revision."""
    first: int = 1
    """All rows that ended before this revision have been dropped."""

    def encoded(self) -> bytes:
        return _HEAD.pack(*self)

    @classmethod
    def decoded(cls, data: bytes) -> "Head":
        """Decodes a stored head. Raises struct.error if it has the wrong size."""
        return cls(*_HEAD.unpack(data))


class Cursor(NamedTuple):
    """A cursor is a row's position in the history. Rows sort by lock name, then current holds first, then newest
    first.
    """

    name: str
    number: int

    @property
    def key(self) -> bytes:
        return _ROW_KEY % (self.name.encode(), _NUMBER.pack(self.number))

    @property
    def revision(self) -> int:
        return _LAST - self.number

    @classmethod
    def of_key(cls, key: bytes) -> "Cursor":
        return cls(key[len(ROWS) : -9].decode(), _NUMBER.unpack(key[-8:])[0])


def cursor_of_end(name: str, revision: int) -> Cursor:
    """Returns the cursor of the row that ended at this revision."""
    return Cursor(name, _LAST - revision)


def cursor_of_hold(name: str, token: int) -> Cursor:
    """Returns the cursor of a current hold, which sorts before all ended rows of the same lock."""
    return Cursor(name, _TOKENS - token)


def number_key(table: bytes, number: int) -> bytes:
    return table + _NUMBER.pack(number)


def number_of(key: bytes) -> int:
    """Returns the number in a key that number_key() built."""
    return decode_number(key[-8:])


def encode_number(number: int) -> bytes:
    return _NUMBER.pack(number)


def decode_number(data: bytes) -> int:
    """Decodes a 64-bit number. Raises struct.error if the data has the wrong size."""
    number: int = _NUMBER.unpack(data)[0]
    return number


def put_rows(all_ended: Iterable[Ended], records: dict[bytes, bytes | None]) -> list[tuple[int, bytes]]:
    """Adds to `records` a row for each hold or wait that one entry ended, and returns each row's token and key.

    The row of a set of locks is stored under its first name, with a pointer under each of the others.
    """
    keys: list[tuple[int, bytes]] = []
    stored, previous, exclusive, broken = pb.Past(), None, Mode.EXCLUSIVE, EventKind.BROKEN
    for ended in all_ended:
        row, event = ended.row, ended.event
        name, mode = row.wants[0]
        # Consecutive rows mostly differ in two numbers only, so the message is reused (bench/README.md, Fast paths).
        is_plain = len(row.wants) == 1 and mode is exclusive and event.kind is not broken
        if type(row) is Hold and (row.replaces or row.asked or event.replaced_by):
            is_plain = False
        others = row.owner, row.key.caller, row.session, row.reason, event.kind, event.reason, ended.with_session
        if is_plain and others == previous:
            stored.token, stored.since_ms = event.token, event.since_ms
        else:
            stored, previous = _stored_row(ended), others if is_plain else None
        key = _ROW_KEY % (name.encode(), _NUMBER.pack(_LAST - event.revision))
        records[key] = stored.SerializeToString()
        keys.append((event.token, key))
        for other, _ in row.wants[1:]:
            key = cursor_of_end(other, event.revision).key
            records[key] = pb.Past(at=name).SerializeToString()
            keys.append((event.token, key))
    return keys


def _stored_row(ended: Ended) -> pb.Past:
    """Builds the stored row for an ended hold or wait."""
    row, event = ended.row, ended.event
    stored = pb.Past(
        token=event.token,
        since_ms=event.since_ms,
        owner=row.owner,
        identity=row.key.caller,
        session=row.session,
        reason=row.reason,
        ended_ms=event.clock_ms,
        end=STORED_ENDS[event.kind],
        why="session ended" if ended.with_session else event.reason,
    )
    if len(row.wants) > 1 or row.wants[0].mode is not Mode.EXCLUSIVE:
        stored.wants.extend(pb.Want(name=name, mode=STORED_MODES[mode]) for name, mode in row.wants)
        stored.slots.extend(pb.Slots(**slots._asdict()) for slots in row.slots)
    if isinstance(row, Hold):
        stored.replaces, stored.replaced_by = row.replaces, event.replaced_by
        if row.asked:
            stored.asked.CopyFrom(pb.Asked(**asdict(row.asked)))
    if event.kind is EventKind.BROKEN:
        stored.by, stored.by_identity, stored.by_credential = event.by, event.by_identity, event.by_credential
    return stored


def encode_time(clock_ms: int, rows: list[tuple[int, bytes]]) -> bytes:
    """Encodes a TIMES record from an entry's clock and the (token, key) of each of its rows."""
    parts = [_NUMBER.pack(clock_ms)]
    for token, key in rows:
        parts += (_NUMBER.pack(token), key[len(ROWS) :])
    return b"".join(parts)


def decode_time(data: bytes) -> tuple[int, list[tuple[int, bytes]]]:
    """Decodes a TIMES record. Raises struct.error or ValueError if it is malformed."""
    return _NUMBER.unpack_from(data)[0], list(_rows_in(data))


def _rows_in(data: bytes) -> Iterator[tuple[int, bytes]]:
    at = _NUMBER.size
    while at < len(data):
        end = data.index(0, at + _NUMBER.size) + 1 + _NUMBER.size
        yield _NUMBER.unpack_from(data, at)[0], ROWS + data[at + _NUMBER.size : end]
        at = end
