"""The records of the history in the store, under HISTORY.

ROWS   name, 0, number      one hold, or one wait, that ended: number is 2^64 - 1 - the revision of the event with which
                            it ended, so that the newest comes first
TIMES  revision             one entry: the clock, and the keys of the rows that it left
WAITS  token                when the wait for this grant began
WALL   clock                what the leader's wall clock said then; 0: not known
SIZES  window               how many rows are left of a window of revisions that was thinned
HEAD                        how far the history goes
"""

import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from lockd.machine.commands import Mode
from lockd.machine.outcomes import Ended, What
from lockd.proto import log_pb2 as pb

HISTORY = b"p/"
ROWS, TIMES, WAITS, WALL, SIZES, HEAD = b"p/r", b"p/t", b"p/w", b"p/c", b"p/s", b"p/h"

_ROW_KEY = ROWS + b"%b\0%b"
_NUMBER = struct.Struct(">Q")
_HEAD = struct.Struct(">9Q")
_LAST = 2**64 - 1
_TOKENS = 2**53

_MODES = {Mode.EXCLUSIVE: pb.EXCLUSIVE, Mode.SHARED: pb.SHARED}
_ENDS = {What.RELEASED: pb.RELEASED, What.EXPIRED: pb.EXPIRED, What.BROKEN: pb.BROKEN, What.LEFT: pb.LEFT}


class Head(NamedTuple):
    revision: int
    """Of the last event that is in the history."""
    begin: int
    """Nothing is missing that ended with this revision or a later one."""
    begin_ms: int
    """The clock before that revision."""
    epoch: int = 0
    clock_ms: int = 0
    wall_ms: int = 0
    """These three: of the last entry."""
    thinned: int = 0
    """The first window that was not thinned."""
    whole: int = 1
    """Thinning took nothing that ended with this revision or a later one."""
    first: int = 1
    """What ended before this revision is forgotten."""

    def encoded(self) -> bytes:
        return _HEAD.pack(*self)

    @classmethod
    def decoded(cls, data: bytes) -> "Head":
        """Raises struct.error."""
        return cls(*_HEAD.unpack(data))


class Place(NamedTuple):
    """Where a row stands among all: by name, what is held first, then the newest first."""

    name: str
    number: int

    @property
    def key(self) -> bytes:
        return _ROW_KEY % (self.name.encode(), _NUMBER.pack(self.number))

    @property
    def revision(self) -> int:
        return _LAST - self.number

    @classmethod
    def of_key(cls, key: bytes) -> "Place":
        return cls(key[len(ROWS) : -9].decode(), _NUMBER.unpack(key[-8:])[0])


def place_of_end(name: str, revision: int) -> Place:
    return Place(name, _LAST - revision)


def place_of_hold(name: str, token: int) -> Place:
    """Of one that has not ended. No revision is so high that its number were below these."""
    return Place(name, _TOKENS - token)


def number_key(table: bytes, number: int) -> bytes:
    return table + _NUMBER.pack(number)


def number_of(key: bytes) -> int:
    """Of a key of TIMES, WAITS or WALL."""
    number: int = _NUMBER.unpack(key[-8:])[0]
    return number


def encode_number(number: int) -> bytes:
    return _NUMBER.pack(number)


def decode_number(data: bytes) -> int:
    """Raises struct.error."""
    number: int = _NUMBER.unpack(data)[0]
    return number


def put_rows(all_ended: Iterable[Ended], records: dict[bytes, bytes | None]) -> list[tuple[int, bytes]]:
    """Puts the rows of what one entry ended, and returns the token and the key of each.

    A set has its row under the first of its names, and a pointer to it under each other.
    """
    keys: list[tuple[int, bytes]] = []
    past, before, exclusive, broken = pb.Past(), None, Mode.EXCLUSIVE, What.BROKEN
    for ended in all_ended:
        row, event = ended.row, ended.event
        name, mode = row.wants[0]
        is_plain = len(row.wants) == 1 and mode is exclusive and event.what is not broken
        alike = row.owner, row.key.caller, row.session, row.reason, event.what, event.reason, ended.with_session
        if not is_plain or alike != before:  # rows that follow each other mostly differ in two numbers
            past, before = _past(ended), alike if is_plain else None
        past.token, past.since_ms = event.token, event.since_ms
        key = _ROW_KEY % (name.encode(), _NUMBER.pack(_LAST - event.revision))
        records[key] = past.SerializeToString()
        keys.append((event.token, key))
        for other, _ in row.wants[1:]:
            key = place_of_end(other, event.revision).key
            records[key] = pb.Past(at=name).SerializeToString()
            keys.append((event.token, key))
    return keys


def _past(ended: Ended) -> pb.Past:
    """Without its token and its beginning."""
    row, event = ended.row, ended.event
    past = pb.Past(
        owner=row.owner,
        identity=row.key.caller,
        session=row.session,
        reason=row.reason,
        ended_ms=event.clock_ms,
        end=_ENDS[event.what],
        why="session ended" if ended.with_session else event.reason,
    )
    if len(row.wants) > 1 or row.wants[0].mode is Mode.SHARED:
        past.wants.extend(pb.Want(name=name, mode=_MODES[mode]) for name, mode in row.wants)
    if event.what is What.BROKEN:
        past.by, past.by_identity, past.by_credential = event.by, event.by_identity, event.by_credential
    return past


def encode_time(clock_ms: int, rows: list[tuple[int, bytes]]) -> bytes:
    """rows: the token and the key of each."""
    parts = [_NUMBER.pack(clock_ms)]
    for token, key in rows:
        parts += (_NUMBER.pack(token), key[len(ROWS) :])
    return b"".join(parts)


def decode_time(data: bytes) -> tuple[int, list[tuple[int, bytes]]]:
    """Raises struct.error, ValueError."""
    return _NUMBER.unpack_from(data)[0], list(_rows_in(data))


def _rows_in(data: bytes) -> Iterator[tuple[int, bytes]]:
    at = _NUMBER.size
    while at < len(data):
        end = data.index(0, at + _NUMBER.size) + 1 + _NUMBER.size
        yield _NUMBER.unpack_from(data, at)[0], ROWS + data[at + _NUMBER.size : end]
        at = end
