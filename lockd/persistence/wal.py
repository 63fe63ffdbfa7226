"""Distinguishes a torn write at the end of LevelDB's log files from damage in the middle, which LevelDB does not.

After an unreadable record, LevelDB's reader drops the rest of the 32 KiB block, and a damaged length can make it
believe that the file has ended. A flipped bit near the end of the write-ahead log thus looks like an interrupted write,
although acknowledged batches after it are lost. This module reads the log files before LevelDB does.

The test relies on each batch being written only after the previous one was synced. So if the start of any record is
readable after an unreadable position, that position had been on disk and is damaged. Otherwise it belongs to the last
write. That write's pages may have reached the disk in any order, so later fragments of a record prove nothing.

The search for such a start examines every byte after the bad position, because the length that leads to the next record
may itself be damaged. A client that stores a value shaped like a log record could make a torn write look like damage,
which errs on the safe side.

A file in which every record is readable can still be damaged: a disk or a copy may have written a block twice. LevelDB
would apply those batches again, and a build with assertions, such as Debian's, would abort the process. So the sequence
numbers of the batches in a write-ahead log must also increase.

The format is described in LevelDB's doc/log_format.md. A file consists of 32 KiB blocks. Each record has a 7-byte
little-endian header (masked CRC-32C of type and payload, length, type) and a payload. Fewer than 7 bytes at the end of
a block are padding. A batch that crosses a block boundary is split into FIRST, MIDDLE and LAST fragments, and any other
batch is one FULL fragment. A batch starts with its sequence number and its count of operations.
"""

import mmap
import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import google_crc32c

from lockd.persistence.errors import StoreCorrupt, translate_os_errors

BLOCK_SIZE = 32 * 1024
_HEADER = struct.Struct("<IHB")
_BATCH_HEADER = struct.Struct("<QI")
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_BEGINNINGS = (_FULL, _FIRST)
_BEGINNING_TYPE = re.compile(rb"[\x01\x02]")

Bytes = bytes | mmap.mmap


@dataclass(frozen=True, kw_only=True)
class Damage:
    """Describes an unreadable position in a log file that is followed by readable batches."""

    offset: int
    readable_again: int


@dataclass(frozen=True, kw_only=True)
class TornEnd:
    """Describes the position in a log file at which the last write was interrupted."""

    offset: int


@dataclass(frozen=True, kw_only=True)
class OutOfOrder:
    """Describes the position of a readable batch that is not newer than the one before it."""

    offset: int


def examine_directory(path: Path) -> bool:
    """Checks all log files in a locked directory, and returns whether one of them ends in a torn write.

    Raises StoreCorrupt for damage in the middle of a log file or a MANIFEST, which has the same format. Raises
    StoreFailed if a file cannot be read.
    """
    torn = False
    for file in sorted([*path.glob("*.log"), *path.glob("MANIFEST-*")]):
        finding = _examine_file(file)
        if isinstance(finding, Damage):
            raise StoreCorrupt(
                path,
                f"{file.name} cannot be read at byte {finding.offset}, and a later batch begins at byte "
                f"{finding.readable_again}, so this is not the end of an interrupted write",
            )
        if isinstance(finding, OutOfOrder):
            raise StoreCorrupt(path, f"{file.name} has a repeated or misplaced batch at byte {finding.offset}")
        torn = torn or finding is not None
    return torn


def examine(data: Bytes) -> Damage | TornEnd | None:
    """Checks the content of one log file. Returns None if it ends cleanly, even with trailing zeros."""
    position = 0
    unfinished: int | None = None
    for fragment in _fragments(data):
        if (fragment.type in _BEGINNINGS) != (unfinished is None):
            # A record starts inside another, or continues without a start, so fragments are missing.
            start = position if unfinished is None else unfinished
            again = _find_beginning(data, start + 1)
            return Damage(offset=start, readable_again=again) if again is not None else TornEnd(offset=start)
        if unfinished is None:
            unfinished = fragment.start
        if fragment.type in (_FULL, _LAST):
            unfinished = None
        position = fragment.end
    return _examine_end(data, position, unfinished)


def _check_order(data: Bytes) -> OutOfOrder | None:
    """Returns the first complete batch of a write-ahead log whose sequence number is too low, if there is one."""
    expected, start, header = 0, 0, b""
    for fragment in _fragments(data):
        if fragment.type in _BEGINNINGS:
            start, header = fragment.start, b""
        payload = fragment.start + _HEADER.size
        header += data[payload : min(fragment.end, payload + _BATCH_HEADER.size)]  # It may span two fragments.
        if fragment.type in (_FULL, _LAST) and len(header) >= _BATCH_HEADER.size:
            sequence, count = _BATCH_HEADER.unpack_from(header)
            if sequence < expected:
                return OutOfOrder(offset=start)
            expected = sequence + count
    return None


@dataclass(frozen=True, slots=True)
class _Fragment:
    start: int
    end: int
    type: int


def _examine_end(data: Bytes, position: int, unfinished: int | None) -> Damage | TornEnd | None:
    again = _find_beginning(data, position)
    if again is not None:
        return Damage(offset=position, readable_again=again)
    if unfinished is not None:
        return TornEnd(offset=unfinished)
    if _only_zeros(data, position):
        return None
    return TornEnd(offset=position)


def _fragments(data: Bytes) -> Iterator[_Fragment]:
    """Yields the fragments of a log file, from the start up to the first unreadable one."""
    position = 0
    while True:
        if _block_end(position) - position < _HEADER.size:
            position = _block_end(position)
        fragment = _read_fragment(data, position)
        if fragment is None:
            return
        yield fragment
        position = fragment.end


def _read_fragment(data: Bytes, start: int) -> _Fragment | None:
    payload = start + _HEADER.size
    if payload > min(len(data), _block_end(start)):
        return None
    masked, length, kind = _HEADER.unpack(data[start:payload])
    end = payload + length
    if not _FULL <= kind <= _LAST or end > min(len(data), _block_end(start)):
        return None
    if masked != _masked(google_crc32c.value(data[payload - 1 : end])):
        return None
    return _Fragment(start, end, kind)


def _find_beginning(data: Bytes, start: int) -> int | None:
    """Returns the offset of the first valid FULL or FIRST fragment at or after `start`, trying every byte position."""
    type_offset = _HEADER.size - 1
    for match in _BEGINNING_TYPE.finditer(data, start + type_offset):
        fragment = _read_fragment(data, match.start() - type_offset)
        if fragment is not None:
            return fragment.start
    return None


def _only_zeros(data: Bytes, start: int) -> bool:
    return re.compile(rb"[^\x00]").search(data, start) is None


def _block_end(position: int) -> int:
    return position - position % BLOCK_SIZE + BLOCK_SIZE


def _masked(crc: int) -> int:
    """Masks a CRC as LevelDB does, so that data with embedded checksums is still checked reliably."""
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def _examine_file(file: Path) -> Damage | OutOfOrder | TornEnd | None:
    with translate_os_errors(file), file.open("rb") as opened:
        if file.stat().st_size == 0:
            return None
        with mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            finding = examine(data)
            if file.suffix != ".log" or isinstance(finding, Damage):
                return finding
            return _check_order(data if finding is None else data[: finding.offset]) or finding
