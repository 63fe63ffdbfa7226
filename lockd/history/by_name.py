"""Encodes and decodes the records in ROWS, which have all the details of a hold or wait under its lock's name.

The row of a set of locks is stored under its first name, with a pointer under each of the others.
"""

from google.protobuf.message import DecodeError
from msgspec.structs import asdict

from lockd.history.records import STORED_ENDS, STORED_MODES, TIMES, Changes, encode_time, number_key, row_key
from lockd.history.schedulers import RUN_BY_ANOTHER, SCHEDULER_AGENT
from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import Ended, Event, EventKind
from lockd.machine.tables import Hold
from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError

ENDS = {number: kind for kind, number in STORED_ENDS.items()}
_MODES = {number: mode for mode, number in STORED_MODES.items()}
_EXCLUSIVE, _BROKEN = Mode.EXCLUSIVE, EventKind.BROKEN


class RowWriter:
    """Encodes rows. Consecutive ones mostly differ in three numbers, so it reuses its message (bench/README.md)."""

    def __init__(self) -> None:
        self._stored = pb.Past()
        self._labels: object = None

    def put(self, ended: Ended, records: Changes) -> int:
        """Adds the records of an ended hold or wait, and returns their size in bytes."""
        row, event, stored = ended.row, ended.event, self._stored
        name, mode = row.wants[0]
        is_plain = len(row.wants) == 1 and mode is _EXCLUSIVE and event.kind is not _BROKEN and not row.once
        if type(row) is Hold and (row.replaces or row.asked or event.replaced_by):
            is_plain = False
        labels = row.owner, row.key.caller, row.session, row.reason, event.kind, event.reason, ended.with_session
        if is_plain and labels == self._labels:
            stored.token, stored.since_ms, stored.ended_ms = event.token, event.since_ms, event.clock_ms
        else:
            stored = self._stored = _stored_row(ended)
            self._labels = labels if is_plain else None
        key = row_key(name, event.revision)
        data = records[key] = stored.SerializeToString()
        if is_plain:
            return len(key) + len(data)
        others = pointers(row.wants, event.revision)
        records.update(others)
        return size_of({key: data, **others})


def intervention_record(event: Event) -> dict[bytes, bytes]:
    """Returns the record of a cancellation, a pause or a resumption."""
    stored = pb.Past(
        since_ms=event.clock_ms,
        ended_ms=event.clock_ms,
        end=STORED_ENDS[event.kind],
        why=event.reason,
        by=event.by,
        by_identity=event.by_identity,
        by_credential=event.by_credential,
        run_key=event.run_key,
        pause_ms=event.pause_ms,
    )
    return {row_key(event.wants[0].name, event.revision): stored.SerializeToString()}


def pointers(wants: tuple[Want, ...], revision: int) -> dict[bytes, bytes]:
    """Returns the records that lead from the other names of a set to its row."""
    return {row_key(name, revision): pb.Past(at=wants[0].name).SerializeToString() for name, _ in wants[1:]}


def time_record(wants: tuple[Want, ...], token: int, revision: int, ended_ms: int) -> tuple[bytes, bytes]:
    """Returns the record in TIMES that lists one row as unsorted."""
    return number_key(TIMES, revision), encode_time(ended_ms, [(token, row_key(name, revision)) for name, _ in wants])


def size_of(records: dict[bytes, bytes]) -> int:
    return sum(map(len, records)) + sum(map(len, records.values()))


def decode_past(name: str, data: bytes) -> pb.Past:
    """Decodes a record that is stored under this lock name. Raises CodecError if it is damaged."""
    try:
        stored = pb.Past.FromString(data)
    except DecodeError as error:
        raise CodecError(f"a row of the history of {name!r} is damaged: {error}") from error
    if not stored.at and stored.end not in ENDS:
        raise CodecError(f"a row of the history of {name!r} is damaged: it does not say how it ended")
    return stored


def wants_of(name: str, stored: pb.Past) -> tuple[Want, ...]:
    """Returns the locks of a row. A row for one exclusive lock stores none, because its key has the name."""
    return tuple([Want(want.name, _MODES[want.mode]) for want in stored.wants[:]]) or (Want(name, _EXCLUSIVE),)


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
    if row.once:
        stored.run_key, stored.succeeded = row.once.key, ended.succeeded
        if isinstance(row, Hold):
            stored.by_scheduler = row.agent.startswith(SCHEDULER_AGENT)
        else:
            stored.stood_by = bool(row.once.period_ms or row.schedule) and event.reason in RUN_BY_ANOTHER
    if ended.run and ended.run.failure:
        stored.failure, stored.failure_code = ended.run.failure.value, ended.run.failure_code
    if isinstance(row, Hold):
        stored.replaces, stored.replaced_by, stored.run_attempt = row.replaces, event.replaced_by, row.run_attempt
        if row.asked:
            stored.asked.CopyFrom(pb.Asked(**asdict(row.asked)))
    if event.kind is EventKind.BROKEN:
        stored.by, stored.by_identity, stored.by_credential = event.by, event.by_identity, event.by_credential
    return stored
