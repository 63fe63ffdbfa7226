"""Defines the shared memory in which a program lists its leases and releases, and its renewal process replies.

After the header (`header.py`), each slot has an entry, which the program writes, and two replies. Nobody waits for the
other side, so each record has a checksum. The replies are written in turn, which keeps one valid at all times.

Then come the notes on renewals that are failing, and a ring of tokens. A reply for a session points into that ring, at
the holds that have been taken from the session.
"""

import mmap
import struct
from binascii import crc32
from collections.abc import Sequence
from typing import Any, NamedTuple

from lockd_client._renewal import header

RING_TOKENS = 1 << 17
NOTES = 4096
"""Slots share this many notes, since a note is large and only improves an error message."""
_ENTRY, _REPLY, _NOTE = struct.Struct("4Q3d16s2Q"), struct.Struct("3Q3d3I"), struct.Struct("Qd480s")
_CHECKSUM, _TOKEN = 4, 8
_ENTRY_BYTES, _REPLY_BYTES, _NOTE_BYTES = (layout.size + _CHECKSUM for layout in (_ENTRY, _REPLY, _NOTE))
_SLOT_BYTES = _ENTRY_BYTES + 2 * _REPLY_BYTES
_NOTES_AT = header.BYTES + header.SLOTS * _SLOT_BYTES
_RING_AT = _NOTES_AT + NOTES * _NOTE_BYTES
BYTES = _RING_AT + RING_TOKENS * _TOKEN
"""The size of the table. Only the pages that are used take memory."""


class Entry(NamedTuple):
    """A lease or a release, whose times are in BOOTTIME. No two have the same `serial`, and that of a free slot is 0.

    The `token` of a session is that of the last hold which the program knows to have been taken from it. Only a release
    has the last three fields. They are the ID of its request, so that it takes effect once even if both sides send it.
    """

    serial: int
    client: int
    session_id: int
    token: int
    ttl: float
    deadline: float
    progress_ends: float
    request_client: bytes = b""
    request_sequence: int = 0
    request_not_after_ms: int = 0


class Reply(NamedTuple):
    """The outcome of a renewal: the seconds that were left when the system's clocks had these readings, or 0.

    `taken` has the tokens of those holds of a session that it has lost without the program's knowledge. A release gets
    a reply only if it has succeeded.
    """

    serial: int
    number: int
    token: int
    left: float
    boottime: float
    raw_time: float
    taken: Sequence[int] = ()


class Note(NamedTuple):
    """Says why the renewal that was under way at this time has not succeeded. The text is empty once it has."""

    serial: int
    boottime: float
    text: str


FREE = Entry(0, 0, 0, 0, 0, 0, 0)


def _entry_at(slot: int) -> int:
    return header.BYTES + slot * _SLOT_BYTES


def _reply_at(slot: int, number: int) -> int:
    return _entry_at(slot) + _ENTRY_BYTES + number % 2 * _REPLY_BYTES


def _note_at(slot: int) -> int:
    return _NOTES_AT + slot % NOTES * _NOTE_BYTES


class Table:
    """Reads and writes the records of a table."""

    def __init__(self, memory: mmap.mmap) -> None:
        self._memory = memory
        self.header = header.Header(memory)
        self._ring_used = 0

    def entry(self, slot: int) -> Entry:
        return Entry._make(self._read(_ENTRY, _entry_at(slot)) or FREE)

    def write_entry(self, slot: int, entry: Entry) -> None:
        self._write(_ENTRY, _entry_at(slot), entry)

    def reply(self, slot: int, serial: int) -> Reply | None:
        """Returns the latest reply for an entry. One whose tokens have been overwritten does not count."""
        records = (self._read(_REPLY, _reply_at(slot, number)) for number in (0, 1))
        for *fields, at, size, checksum in sorted((each for each in records if each[:1] == (serial,)), reverse=True):
            tokens = self._memory[_RING_AT + at : _RING_AT + at + size]
            if crc32(tokens) == checksum:
                return Reply._make((*fields, tuple(memoryview(tokens).cast("Q"))))
        return None

    def write_reply(self, slot: int, reply: Reply) -> None:
        fields = reply[:-1]
        tokens = struct.pack(f"{len(reply.taken)}Q", *reply.taken)
        at = self._ring_used if self._ring_used + len(tokens) <= RING_TOKENS * _TOKEN else 0
        self._ring_used = at + len(tokens)
        self._memory[_RING_AT + at : _RING_AT + self._ring_used] = tokens
        self._write(_REPLY, _reply_at(slot, reply.number), (*fields, at, len(tokens), crc32(tokens)))

    def left_if_due(self, slot: int, entry: Entry, boottime: float) -> float:
        """Returns the time that a lease has left, or 0 if it has just been renewed or was rejected."""
        deadline = entry.deadline
        if reply := self.reply(slot, entry.serial):
            if not reply.left and reply.token == entry.token:
                return 0
            deadline = max(deadline, reply.boottime + reply.left)
        left = deadline - boottime
        return left if left < entry.ttl * 2 / 3 else 0

    def note(self, slot: int, serial: int) -> Note | None:
        record = self._read(_NOTE, _note_at(slot))
        if record[:1] != (serial,):
            return None
        return Note(serial, record[1], record[2].rstrip(b"\0").decode(errors="ignore"))

    def write_note(self, slot: int, note: Note) -> None:
        self._write(_NOTE, _note_at(slot), (note.serial, note.boottime, note.text.encode(errors="replace")))

    def close(self) -> None:
        self.header.close()
        self._memory.close()

    def _write(self, layout: struct.Struct, at: int, record: tuple[Any, ...]) -> None:
        data = layout.pack(*record)
        self._memory[at : at + layout.size + _CHECKSUM] = data + crc32(data).to_bytes(_CHECKSUM, "little")

    def _read(self, layout: struct.Struct, at: int) -> tuple[Any, ...]:
        """Returns a record, or an empty tuple if it is being written or never was."""
        data = self._memory[at : at + layout.size + _CHECKSUM]
        is_whole = crc32(data[:-_CHECKSUM]) == int.from_bytes(data[-_CHECKSUM:], "little")
        return layout.unpack_from(data) if is_whole else ()
