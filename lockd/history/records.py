"""Defines the keys and values of the history's records. All keys start with HISTORY.

table    key                        value
ROWS     name, 0, revision*         One ended hold or wait, or an intervention, with all its details (by_name.py).
NOTABLE  length class, end*, ID     A notable Row.
BLOCKS   part, 0, minute, revision  A Block of routine holds. Revision 0 is the total of those whose rows are gone.
TIMES    revision                   The clock at one entry, and the keys of its rows that await sorting (sorting.py).
WAITS    fencing token              The time when the wait for this grant began.
REFUSED  fencing token              The number of attempts that this hold turned away.
DROPPED  part, 0, hour              The periods of the notable rows that ended in this hour and did not fit.
WALL     cluster's clock            The leader's wall clock at that time, or 0 if unknown.
OUTAGES  cluster's clock            The Outage that ended at that time.
HEAD                                The last entry that the history includes.
SUMMARY                             The history's sizes and gaps (summary.py).

A number with a star is inverted, so that the newest record sorts first. Every row in ROWS is listed in one of NOTABLE,
BLOCKS and TIMES. Releases up to 0.7 use ROWS, TIMES, WAITS, WALL and HEAD, in the same format, and SIZES.

Structs are stored as MessagePack arrays, so a new field must come last and have a default.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import NamedTuple

from msgspec import DecodeError, Struct, msgpack

from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import INTERVENTION_KINDS, EventKind
from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError

Changes = dict[bytes, bytes | None]
Periods = list[tuple[int, int]]

HISTORY = b"p/"
ROWS, TIMES, WAITS, WALL, SIZES, HEAD = b"p/r", b"p/t", b"p/w", b"p/c", b"p/s", b"p/h"
NOTABLE, BLOCKS, REFUSED, DROPPED, OUTAGES, SUMMARY = b"p/n", b"p/b", b"p/f", b"p/d", b"p/o", b"p/i"

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
FOREVER = 2**62

LONG_HOLD_MS = 10_000
"""A hold that lasts this long is notable."""

LENGTH_CLASSES = (2_000, MINUTE_MS, HOUR_MS, FOREVER)
"""Notable rows are grouped by the first of these lengths that they do not exceed, including their wait. A reader thus
knows how long after a period the rows that overlap it can have ended.
"""

_ROW_KEY = ROWS + b"%b\0%b"
_NUMBER = struct.Struct(">Q")
_CLASS_AND_END = struct.Struct(">BQ")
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
    EventKind.CANCELLED: pb.CANCELLED,
    EventKind.PAUSED: pb.PAUSED,
    EventKind.RESUMED: pb.RESUMED,
    EventKind.UNCANCELLED: pb.UNCANCELLED,
}


class Row(Struct, array_like=True, gc=False):
    """Describes a hold, a wait without a grant, some refusals or an intervention. Times are on the cluster's clock."""

    wants: tuple[Want, ...]
    token: int
    """The fencing token of a hold, and otherwise 0."""
    asked_ms: int
    """The start of the wait for a hold. In all other cases it equals `began_ms`."""
    began_ms: int
    ended_ms: int
    end: EventKind | None
    """How it ended, or None if it is in progress."""
    owner: str
    identity: str
    reason: str
    why: str = ""
    by: str = ""
    revision: int = 0
    """The revision of the event that ended it. It is 0 for refusals, which are not events."""
    size: int = 0
    """The bytes of all the records that are stored for it."""
    attempts: int = 0
    """The number of refusals. They were in the same minute, and had the same wants, identity and blockers.

    The times are those of the first and the last one. The owner and the reason are those of the first.
    """
    blockers: tuple[int, ...] = ()
    """The fencing tokens of the holds that caused the refusals."""
    has_refused: bool = False
    """Whether this is a hold with a record in REFUSED."""

    @property
    def is_intervention(self) -> bool:
        """Whether an admin cancelled a run or paused a job, or undid that. Such a row has no duration."""
        return self.end in INTERVENTION_KINDS

    @property
    def was_blocked(self) -> bool:
        """Whether the request waited or was refused."""
        return not (self.token or self.is_intervention) or self.asked_ms < self.began_ms

    @property
    def is_notable_alone(self) -> bool:
        """Whether this ended row is notable, even if it made nobody wait."""
        is_long = self.ended_ms - self.began_ms >= LONG_HOLD_MS
        return is_long or self.was_blocked or self.has_refused or self.end is not EventKind.RELEASED

    @property
    def id(self) -> bytes:
        """Identifies the row among those that ended in the same minute."""
        if self.attempts:
            return blake2b(encode((self.wants, self.identity, self.blockers)), digest_size=8).digest()
        return _NUMBER.pack(self.revision)

    @property
    def key(self) -> bytes:
        """The row's key in NOTABLE."""
        return notable_key(bisect_left(LENGTH_CLASSES, self.ended_ms - self.asked_ms), self.ended_ms) + self.id


class Brief(Struct, array_like=True, gc=False):
    """Has the times and the lock names of a routine hold. Its other details are in ROWS."""

    revision: int
    began_ms: int
    ended_ms: int
    names: tuple[str, ...]


class Block(Struct, array_like=True, gc=False):
    """Sums up some routine holds that ended in one minute, and whose names all start with `part`."""

    part: str
    holds: int
    held_ms: int
    from_ms: int
    until_ms: int
    last_revision: int
    size: int = 0
    """The bytes that count towards the limit on routine rows. Rows that an older release recorded do not."""
    data: bytes = b""

    @property
    def has_rows(self) -> bool:
        return bool(self.data)

    def briefs(self) -> list[Brief]:
        """Returns the holds, or an empty list if only their total remains."""
        return _decode_briefs(self.data) if self.data else []

    @property
    def minute_key(self) -> bytes:
        """The prefix of the keys of all blocks with the same part and minute."""
        return number_key(part_key(BLOCKS, self.part), self.until_ms // MINUTE_MS)

    def added_to(self, total: Block | None) -> Block:
        """Returns the total of this block and another, without rows."""
        both = (self, total) if total else (self,)
        return Block(
            self.part,
            sum(each.holds for each in both),
            sum(each.held_ms for each in both),
            min(each.from_ms for each in both),
            max(each.until_ms for each in both),
            max(each.last_revision for each in both),
        )


class Outage(Struct, array_like=True, frozen=True):
    """Describes a period without a working leader, during which the cluster's clock did not advance."""

    clock_ms: int
    """The cluster's clock at the first entry afterwards."""
    from_unix_ms: int
    until_unix_ms: int
    is_certain: bool
    """False if the cause may instead be that a wall clock was set forward, or that an older release was idle."""

    @property
    def duration_ms(self) -> int:
        return self.until_unix_ms - self.from_unix_ms


def decoder[T](kind: type[T]) -> Callable[[bytes], T]:
    """Returns a function that decodes a stored value of this type, and raises CodecError if it is damaged."""
    unpack = msgpack.Decoder(kind).decode

    def decode(data: bytes) -> T:
        try:
            return unpack(data)
        except (DecodeError, UnicodeDecodeError) as error:
            raise CodecError(f"a record of the history is damaged: {error}") from error

    return decode


encode = msgpack.encode
decode_row, decode_block, decode_outage = decoder(Row), decoder(Block), decoder(Outage)
decode_periods, _decode_briefs = decoder(Periods), decoder(list[Brief])


class Head(NamedTuple):
    """Describes the end of the history.

    Stores of releases up to 0.7 have no Summary. There, `begin` and the last three fields say which rows are missing.
    """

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
    def decoded(cls, data: bytes) -> Head:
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
    def of_key(cls, key: bytes) -> Cursor:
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


def row_key(name: str, revision: int) -> bytes:
    """Returns the key in ROWS of the row that ended at this revision."""
    return _ROW_KEY % (name.encode(), _NUMBER.pack(_LAST - revision))


def notable_key(length_class: int, ended_ms: int) -> bytes:
    """Returns the position in NOTABLE from which the rows of one class ended at or before this time."""
    return NOTABLE + _CLASS_AND_END.pack(length_class, _LAST - ended_ms)


def part_key(table: bytes, part: str) -> bytes:
    return table + part.encode() + b"\0"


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
