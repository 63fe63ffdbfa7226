"""Defines the shared memory in which a program lists its leases, and its renewal process replies.

It begins with an array of floats, which is all that an idle renewal process reads: the number of leases that have ever
been listed, the number of slots that have been used, and for each slot the BOOTTIME at which its lease is overdue.

Then each slot has an entry, which the program writes, and two replies. Nobody waits for the other side, so each of
them has a checksum. The replies are written in turn, which keeps one valid at all times.
"""

import mmap
import struct
from binascii import crc32
from typing import Any, NamedTuple

SLOTS = 1 << 17
_ENTRY, _REPLY, _CHECKSUM = struct.Struct("4Q3d"), struct.Struct("3Q3d"), 4
_REPLY_BYTES = _REPLY.size + _CHECKSUM
_SLOT_BYTES = _ENTRY.size + _CHECKSUM + 2 * _REPLY_BYTES
_SLOTS_AT = 8 * (2 + SLOTS)
BYTES = _SLOTS_AT + SLOTS * _SLOT_BYTES
"""The size of the table. Only the pages that are used take memory."""


class Entry(NamedTuple):
    """A listed lease, whose times are in BOOTTIME. No two have the same `serial`, and that of a free slot is 0.

    The `token` of a session is that of the last hold which the program knows to have been taken from it.
    """

    serial: int
    client: int
    session_id: int
    token: int
    ttl: float
    deadline: float
    progress_ends: float


class Reply(NamedTuple):
    """The outcome of a renewal: the seconds that were left when the system's clocks had these readings, or 0."""

    serial: int
    number: int
    token: int
    left: float
    boottime: float
    raw_time: float


FREE = Entry(0, 0, 0, 0, 0, 0, 0)


def _reply_at(slot: int, number: int) -> int:
    return _SLOTS_AT + (slot + 1) * _SLOT_BYTES - (1 + number % 2) * _REPLY_BYTES


class Table:
    """Reads and writes the records of a table."""

    def __init__(self, memory: mmap.mmap) -> None:
        self._memory = memory
        self.numbers = memoryview(memory).cast("d")

    def entry(self, slot: int) -> Entry:
        return Entry._make(self._read(_ENTRY, _SLOTS_AT + slot * _SLOT_BYTES) or FREE)

    def write_entry(self, slot: int, entry: Entry, overdue: float) -> None:
        self._write(_ENTRY, _SLOTS_AT + slot * _SLOT_BYTES, entry)
        self.numbers[2 + slot] = overdue

    def reply(self, slot: int, serial: int) -> Reply | None:
        """Returns the latest reply for a lease, if there is one."""
        replies = (self._read(_REPLY, _reply_at(slot, number)) for number in (0, 1))
        return max((Reply._make(reply) for reply in replies if reply[:1] == (serial,)), default=None)

    def write_reply(self, slot: int, reply: Reply) -> None:
        self._write(_REPLY, _reply_at(slot, reply.number), reply)

    def close(self) -> None:
        self.numbers.release()
        self._memory.close()

    def _write(self, layout: struct.Struct, at: int, record: tuple[Any, ...]) -> None:
        data = layout.pack(*record)
        self._memory[at : at + layout.size + _CHECKSUM] = data + crc32(data).to_bytes(_CHECKSUM, "little")

    def _read(self, layout: struct.Struct, at: int) -> tuple[Any, ...]:
        """Returns a record, or an empty tuple if it is being written or never was."""
        data = self._memory[at : at + layout.size + _CHECKSUM]
        is_whole = crc32(data[:-_CHECKSUM]) == int.from_bytes(data[-_CHECKSUM:], "little")
        return layout.unpack_from(data) if is_whole else ()
