"""Reads all rows of a period in bulk, for reports. Unlike query.py, it decodes only what reports need."""

from collections.abc import Iterator
from itertools import islice

from google.protobuf.message import DecodeError

from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import EventKind
from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError
from lockd.raft.history.pruning import KEPT_MS
from lockd.raft.history.records import (
    ROWS,
    STORED_ENDS,
    STORED_MODES,
    WAITS,
    Cursor,
    cursor_of_end,
    decode_number,
    number_of,
)
from lockd.raft.history.view import HistoryView

RECORDS_PER_BATCH = 128

SKIP_ROWS = 64
"""After this many consecutive rows that are too old, seeking to the next lock is cheaper than reading on."""

Row = tuple[tuple[Want, ...], tuple[str, ...], int, int, int, EventKind | None]
"""A row has its wants, its texts, its fencing token (0 for a wait), the times at which it began and ended, and how.

The last is None for a hold or wait that is in progress. The texts are the owner, the identity and the reason. If the
end has an explanation, they go on with that and with who broke the hold. A plain tuple is used because a NamedTuple
takes several times as long to create.
"""

_ENDS = {number: kind for kind, number in STORED_ENDS.items()}
_MODES = {number: mode for mode, number in STORED_MODES.items()}


class Scan:
    """Reads the rows that overlap a period, and the holds whose waits do. Times are on the cluster's clock."""

    def __init__(self, view: HistoryView, from_ms: int, until_ms: int) -> None:
        self._view, self._until_ms = view, until_ms
        self._oldest_ms = max(from_ms, view.head.clock_ms - KEPT_MS)
        self._sets_seen: set[int] = set()
        self.waited_since: dict[int, int] = {}
        """The start of the wait for each fencing token that was granted after one. load_waits() fills it."""

    def load_waits(self) -> Iterator[None]:
        """Reads when each wait began, and yields after each batch. This must run before rows()."""
        records = self._view.scan(WAITS)
        while batch := list(islice(records, RECORDS_PER_BATCH)):
            self.waited_since.update({number_of(key): decode_number(data) for key, data in batch})
            yield

    def rows(self, prefixes: tuple[str, ...], names: list[str]) -> Iterator[list[Row]]:
        """Yields the rows of the locks with these prefixes or names in batches, which may be empty.

        A set of locks is yielded once. Raises CodecError if a row is damaged.
        """
        for text in (*prefixes, *(f"{name}\0" for name in names)):
            yield from self._rows(ROWS + text.encode(), prefixes)
            yield []

    def _rows(self, start: bytes, prefixes: tuple[str, ...]) -> Iterator[list[Row]]:
        """Yields the rows whose keys begin with `start`. They are sorted by lock, and then newest first."""
        oldest_number = cursor_of_end("", self._view.head.first).key[-8:]
        records = self._view.scan(start)
        lock, too_old = b"", 0
        alone: tuple[Want, ...] = ()
        while batch := list(islice(records, RECORDS_PER_BATCH)):
            rows: list[Row] = []
            row = pb.Past()  # Parsing into the same message halves the cost. Its memory grows until it is dropped.
            for key, data in batch:
                if key[:-9] != lock:
                    lock, too_old = key[:-9], 0
                    alone = (Want(lock[len(ROWS) :].decode(), Mode.EXCLUSIVE),)
                if too_old or key[-8:] > oldest_number:
                    too_old += 1
                    continue
                _decode(row, key, data)
                ended_ms = row.ended_ms
                if not ended_ms and row.at:
                    if row.at.startswith(prefixes) or number_of(key) in self._sets_seen:
                        continue
                    _decode(row, key, self._view.get(cursor_of_end(row.at, Cursor.of_key(key).revision).key) or b"")
                    ended_ms = row.ended_ms
                if ended_ms < self._oldest_ms:
                    too_old = 1
                    continue
                began_ms, token = row.since_ms, row.token
                if began_ms >= self._until_ms and self.waited_since.get(token, began_ms) >= self._until_ms:
                    continue
                wants = self._wants(key, row) if row.wants else alone
                texts: tuple[str, ...] = row.owner, row.identity, row.reason
                end, why = row.end, row.why
                if why or end == pb.BROKEN:
                    texts += (why, row.by or row.by_identity)
                if wants:
                    rows.append((wants, texts, token, began_ms, ended_ms, _ENDS[end]))
            if too_old >= SKIP_ROWS:
                records = self._view.scan(start, lock + b"\1")
            yield rows

    def _wants(self, key: bytes, row: pb.Past) -> tuple[Want, ...]:
        """Returns the wants of a row, or none if it is a set that was already found under another name."""
        if len(row.wants) > 1:
            if number_of(key) in self._sets_seen:
                return ()
            self._sets_seen.add(number_of(key))
        return tuple([Want(want.name, _MODES[want.mode]) for want in row.wants])


def _decode(row: pb.Past, key: bytes, data: bytes) -> None:
    try:
        row.ParseFromString(data)
    except DecodeError as error:
        raise CodecError(f"a row of the history of {Cursor.of_key(key).name!r}: {error}") from error
