"""Reads and writes backup files. A backup holds the replicated state at one moment:

    lockd backup 1              the format version
    {"lockd": "0.3.0", …}       the header, as one line of JSON
    records                     the state, in the snapshot format (raft/snapshot.py)
    lockd backup end …          the SHA-256 of all bytes before this line

So `head -n 2 FILE` describes a backup, and the last line reveals a truncated or modified file.
"""

import hashlib
import io
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import IO, Any, cast

import msgspec
from msgspec.structs import replace

from lockd.machine import tables as t
from lockd.machine.apply import VERSION
from lockd.machine.commands import QuotaResource
from lockd.machine.outcomes import RECORDED
from lockd.machine.state import State
from lockd.machine.tables import Change, Scalars
from lockd.machine.versions import HOLDERS, IDENTITY, MODES, QUOTAS, RUNS, SCHEDULES, STEPS, STOPS
from lockd.machine.wants import PLAIN_MODES, is_plain
from lockd.proto import log_pb2
from lockd.raft.codec import STATE, decode_records, encode_change, version_markers
from lockd.raft.errors import CodecError
from lockd.raft.ports import View
from lockd.raft.safeguards.identity import format_id
from lockd.raft.snapshot import chunks, unpack_records

FORMAT = 1

_MAGIC = b"lockd backup "
_FIRST_LINE = re.compile(rb"lockd backup (\d{1,9})\n")
_FIRST_LINE_BYTES_MAX = len(_MAGIC) + 10
_HEADER_BYTES_MAX = 1024 * 1024
_READ_BYTES = 1024 * 1024
_COMPRESSED = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")  # gzip, bzip2, xz, zstd
_END = b"\nlockd backup end "
_DIGITS = 64
_END_BYTES = len(_END) + _DIGITS + 1

_COUNTED = {"locks": b"h", "waiters": b"w", "leases": b"l", "tokens": b"c", "runs": b"o"}
_SCALARS, _WAITERS = STATE + b"s", STATE + b"w"


class BadBackup(Exception):
    """A file is not a valid backup. The message is worded to follow the file's name, as in "is truncated"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupHeader:
    """Describes a backup in the second line of its file. Later releases may add fields."""

    lockd: str
    """The lockd release that wrote the backup."""
    machine: int
    """The state machine version that a release must support to restore the backup."""
    taken: str
    """The time when the backup was taken, as text in UTC."""
    taken_unix_ms: int
    node: int
    """The ID of the node from which the backup was taken."""
    nodes: dict[str, str] = field(default_factory=dict)
    """The client address of each member of the cluster, by node ID."""
    is_complete: bool = True
    """Whether the backup is known to contain every change acknowledged before it began.

    That requires a leader, and a witness that has the same state.
    """
    clock_ms: int = 0
    index: int = 0
    """The index of the last log entry that the backup includes."""
    last_token: int = 0
    locks: int = 0
    waiters: int = 0
    leases: int = 0
    tokens: int = 0
    """The number of access tokens in the backup."""
    records: int = 0
    cluster_id: str = ""
    runs: int = 0
    """The number of run records in the backup."""
    ttl_max_ms: int = 0
    """The longest TTL that the cluster allowed, or 0 if the release did not record it."""


@dataclass(frozen=True, slots=True)
class Backup:
    header: BackupHeader
    state: State


def header_fields(view: View) -> dict[str, Any]:
    """Returns the header fields that are derived from the state. This blocks while it scans the view."""
    found = {name: sum(1 for _ in view.scan(STATE + table)) for name, table in _COUNTED.items()}
    scalars = _scalars(view)
    machine = _version_needed(view) if scalars.version >= IDENTITY else scalars.version
    return {
        "machine": machine,
        "cluster_id": format_id(scalars.cluster_id),
        "clock_ms": scalars.clock_ms,
        "last_token": scalars.last_token,
        "records": sum(1 for _ in _records(view, machine)),
        **found,
    }


def _scalars(view: View) -> Scalars:
    return next((cast(Scalars, each.value) for each in decode_records(view.scan(_SCALARS))), Scalars())


def _version_needed(view: View) -> int:
    """Returns the oldest machine version that can hold a state of version 5 or later.

    Earlier releases can then check and restore a backup that uses no newer feature, which is also the way back to them
    after an upgrade. Version 5 added only the cluster ID, which every restore replaces.
    """
    needed = 0
    for change in decode_records(view.scan(STATE)):
        needed = max(needed, _version_of(change.value))
        if needed == VERSION:
            break
    return needed


def _version_of(row: t.Value | None) -> int:
    """Returns the oldest machine version that understands a row.

    Fields that an earlier release can drop without harm, such as the due times of a job with a period, do not count.
    """
    match row:
        case t.Record():
            return max(RECORDED[row.outcome].since, _version_of(row.run), _version_of_details(row))
        case t.Hold(stop=t.Stop()):
            return STOPS
        case t.Lease() if row.taken:
            return STOPS
        case (t.Run() as run) | t.Job(last=run) if run.schedule:
            return SCHEDULES
        case t.Job(success=t.Run() as run) if run.schedule:
            return SCHEDULES
        case t.Run() | t.Job():
            return RUNS
        case t.Quota() if any(bound.counts is QuotaResource.RUNS for bound in row.bounds):
            return RUNS
        case Scalars() if row.has_backlog or row.resizing:
            return STEPS
        case t.Waiter(needs_search=True):
            return STEPS
        case t.Hold() | t.Waiter() if row.in_use or row.global_agent:
            return HOLDERS
        case t.Hold() if row.replaces or row.asked or not is_plain(row.wants):
            return MODES
        case t.Waiter() if row.passes or not is_plain(row.wants):
            return MODES
        case t.Delay() if row.mode not in PLAIN_MODES:
            return MODES
        case t.Size():
            return MODES
        case t.Quota():
            return QUOTAS
    return QUOTAS - 1


def _version_of_details(record: t.Record) -> int:
    """Returns the version that a request record needs if it says more than its outcome first did, or else 0."""
    match record:
        case t.Record(outcome="OverQuota", names=(_, _, "RUNS")):
            return RUNS
        case t.Record(outcome="Granted", is_replacement=True):
            return MODES
        case t.Record(outcome="HeldByOther") if record.own_token:
            return MODES
    return MODES if record.trees else 0


def _records(view: View, machine: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields the records of the state, marked as being of this machine version."""
    newer_markers = version_markers(VERSION).keys() - version_markers(machine).keys()
    for key, value in view.scan(STATE):
        if key == _SCALARS:
            scalars = replace(_scalars(view), version=machine, sweep_from="")  # a sweep can begin anywhere
            _, marked = encode_change(Change("scalars", None, scalars))
            yield key, marked or b""
        elif key.startswith(_WAITERS) and machine < STEPS:
            waiter = log_pb2.Waiter.FromString(value)
            waiter.ClearField("gate")  # the restored cluster finds the gates again when it reaches version 7
            yield key, waiter.SerializeToString()
        elif key not in newer_markers:
            yield key, value


def encode_backup(header: BackupHeader, view: View) -> Iterator[tuple[bytes, int]]:
    """Yields a backup file in chunks, each with the number of records so far. It blocks, and leaves the view open."""
    done = 0

    def passing() -> Iterator[tuple[bytes, bytes]]:
        nonlocal done
        for record in _records(view, header.machine):
            done += 1
            yield record

    first = b"%s%d\n%s\n" % (_MAGIC, FORMAT, json.dumps(asdict(header)).encode())
    digest = hashlib.sha256(first)
    yield first, 0
    for chunk in chunks(passing()):
        digest.update(chunk)
        yield chunk, done
    yield _END + digest.hexdigest().encode() + b"\n", done


def read_header(data: bytes) -> BackupHeader:
    """Parses the first two lines of a backup. Raises BadBackup."""
    line, newline, _ = data[_after_first_line(data) :].partition(b"\n")
    if newline:
        with suppress(ValueError, RecursionError, msgspec.ValidationError):
            return msgspec.convert(json.loads(line), BackupHeader)
    raise BadBackup("is damaged or cut short: its second line is not a valid header")


def _after_first_line(data: bytes) -> int:
    """Checks the first line, and returns the offset of the second. Raises BadBackup."""
    first = _FIRST_LINE.match(data)
    if first is None:
        if data.startswith(_COMPRESSED):
            raise BadBackup("is not a lockd backup but a compressed file: decompress it into `lockd restore -`")
        raise BadBackup("is not a lockd backup" if data else "is not a lockd backup: it is empty")
    if int(first[1]) > FORMAT:
        raise BadBackup(f"has format {int(first[1])}, and this lockd supports up to {FORMAT}: use a newer lockd")
    return first.end()


class Verifier:
    """Checks a backup against its checksum while its parts pass through, without keeping them."""

    def __init__(self) -> None:
        self.size = 0
        self._digest = hashlib.sha256()
        self._tail = b""  # held back from the digest, because it may be the last line

    def add(self, part: bytes) -> None:
        self.size += len(part)
        data = self._tail + part
        self._digest.update(memoryview(data)[:-_END_BYTES])
        self._tail = data[-_END_BYTES:]

    def finish(self) -> None:
        """Raises BadBackup unless the parts so far are a complete backup."""
        if not (self._tail.startswith(_END) and self._tail.endswith(b"\n")):
            raise BadBackup(f"is cut short: it has {self.size} bytes, and its last line is missing")
        if self._digest.hexdigest().encode() != self._tail[len(_END) : -1]:
            raise BadBackup("is damaged: it does not match its checksum")


def read(data: bytes) -> Backup:
    """Parses a backup that is in memory. Raises BadBackup."""
    return read_file(io.BytesIO(data))


def read_file(file: IO[bytes]) -> Backup:
    """Reads a backup from a file or a pipe. Raises BadBackup and OSError.

    A file that is not a backup is refused after its first line. A seekable file is only loaded into memory once its
    checksum has been verified.
    """
    first = file.readline(_FIRST_LINE_BYTES_MAX)
    _after_first_line(first)
    lines = first + file.readline(_HEADER_BYTES_MAX)
    header = read_header(lines)
    if file.seekable():
        start = file.tell()
        _verify(lines, file)
        file.seek(start)
    rest = file.read()
    _verify(lines, io.BytesIO(rest))
    if header.machine > VERSION:
        raise BadBackup(
            f"comes from a cluster with machine version {header.machine}, and this lockd supports up to {VERSION}: "
            "use a newer lockd"
        )
    try:
        return Backup(header, State.restored(decode_records(unpack_records(rest[:-_END_BYTES]))))
    except (CodecError, ValueError) as error:
        raise BadBackup(f"is inconsistent: {error}") from error


def _verify(lines: bytes, rest: IO[bytes]) -> None:
    verifier = Verifier()
    verifier.add(lines)
    while part := rest.read(_READ_BYTES):
        verifier.add(part)
    verifier.finish()
