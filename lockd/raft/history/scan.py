"""Reads all rows of a period in bulk, for reports. Unlike query.py, it decodes only what reports need."""

from collections.abc import Generator, Iterator
from functools import cache
from itertools import compress, islice
from operator import and_
from typing import NamedTuple

from google.protobuf.message import DecodeError

from lockd.machine.commands import Mode, Want
from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError
from lockd.raft.history.columns import Columns
from lockd.raft.history.records import ROWS, STORED_MODES, WAITS, Cursor, cursor_of_end, decode_number, number_of
from lockd.raft.history.view import HistoryView

RECORDS_PER_BATCH = 256

SKIP_ROWS = 64
"""After this many consecutive rows that are too old, seeking to the next lock is cheaper than reading on."""

Texts = tuple[str, str, str, str, str]
"""The owner, the identity and the reason of a hold or wait, why it ended, and who broke it."""

Wants = tuple[tuple[str, pb.Mode], ...]
"""The name and the stored mode of each lock of a request."""

Locks = str | Wants
"""The locks of a request. In the usual case of one exclusive lock, this is only its name."""


class Rows(NamedTuple):
    """Describes some holds and waits by one list for each field. All lists have the same length."""

    locks: list[Locks]
    """The locks of each request. The entry is an empty tuple for a set that was already read under another name."""
    texts: list[Texts]
    tokens: list[int]
    """The fencing token of each hold, or 0 for a wait."""
    began_ms: list[int]
    ended_ms: list[int]
    ends: list[pb.End | None]
    """How each one ended, or None if it is in progress."""


class Scan:
    """Reads the rows that overlap a period, and the holds whose waits do. Times are on the cluster's clock."""

    def __init__(self, view: HistoryView, from_ms: int, until_ms: int) -> None:
        self._view, self._until_ms = view, until_ms
        self._oldest_ms = max(from_ms, view.summary.expired_ms)
        self._oldest_number = cursor_of_end("", view.head.first).key[-8:]
        self._sets_seen: set[int] = set()
        self.waited_since: dict[int, int] = {}
        """The start of the wait for each fencing token that was granted after one. load_waits() fills it."""

    def load_waits(self) -> Iterator[None]:
        """Reads when each wait began, and yields after each batch. This must run before rows()."""
        records = self._view.scan(WAITS)
        while batch := list(islice(records, RECORDS_PER_BATCH)):
            self.waited_since.update({number_of(key): decode_number(data) for key, data in batch})
            yield

    def rows(self, prefixes: tuple[str, ...], names: list[str]) -> Iterator[Rows | None]:
        """Yields the rows of the locks with these prefixes or names in batches, and None where the caller may pause.

        Raises CodecError if a row is damaged.
        """
        for text in (*prefixes, *(f"{name}\0" for name in names)):
            yield from self._rows(ROWS + text.encode(), prefixes)
            yield None

    def _rows(self, start: bytes, prefixes: tuple[str, ...]) -> Iterator[Rows | None]:
        """Yields the rows whose keys begin with `start`. They are sorted by lock, and then newest first."""
        records = self._view.scan(start)
        while batch := dict(islice(records, RECORDS_PER_BATCH)):
            columns = Columns(batch)
            if columns.has("at"):
                columns = Columns((yield from self._follow_pointers(columns, prefixes)))
            keys, oldest_ms, oldest_number = columns.keys, self._oldest_ms, self._oldest_number
            wanted = [
                ended_ms >= oldest_ms and key[-8:] <= oldest_number
                for key, ended_ms in zip(keys, columns["ended_ms"], strict=True)
            ]
            if len(keys) >= SKIP_ROWS and not wanted[-SKIP_ROWS] and keys[-SKIP_ROWS][:-9] == keys[-1][:-9]:
                # The newest rows come first, so all remaining rows of this lock are too old as well.
                records = self._view.scan(start, keys[-1][:-9] + b"\1")
            if max(columns["since_ms"], default=0) >= self._until_ms:
                wanted = list(map(and_, wanted, self._requested_in_time(columns)))
            if not all(wanted):
                columns = Columns(dict(compress(columns.records.items(), wanted)))
            locks = yield from self._locks(columns)
            yield Rows(
                locks, _texts(columns), columns["token"], columns["since_ms"], columns["ended_ms"], columns["end"]
            )

    def _follow_pointers(
        self, columns: Columns, prefixes: tuple[str, ...]
    ) -> Generator[None, None, dict[bytes, bytes]]:
        """Returns the records with pointers replaced by their rows.

        A set of locks is stored under its first name, with a pointer under each of the others. A pointer is left out if
        its row is read elsewhere or is missing. One that is too old stays, and is then skipped like any old row.
        """
        records: dict[bytes, bytes] = {}
        followed: set[int] = set()
        outdated_lock = b""
        for (key, data), name in zip(columns.records.items(), columns["at"], strict=True):
            if not name or key[:-9] == outdated_lock or key[-8:] > self._oldest_number:
                records[key] = data
                continue
            if name.startswith(prefixes) or (number := number_of(key)) in self._sets_seen or number in followed:
                continue
            if row := self._view.get(cursor_of_end(name, Cursor.of_key(key).revision).key):
                records[key] = row
                if Columns({key: row})["ended_ms"][0] < self._oldest_ms:
                    outdated_lock = key[:-9]
                else:
                    followed.add(number)
            yield
        return records

    def _requested_in_time(self, columns: Columns) -> list[bool]:
        """Returns for each row whether it, or the wait that preceded it, began before the end of the period."""
        until_ms, waited_since = self._until_ms, self.waited_since
        return [
            began_ms < until_ms or waited_since.get(token, began_ms) < until_ms
            for token, began_ms in zip(columns["token"], columns["since_ms"], strict=True)
        ]

    def _locks(self, columns: Columns) -> Generator[None, None, list[Locks]]:
        """Returns the locks of each row. A row for one exclusive lock stores no wants, because its key has the name."""
        keys, start = columns.keys, len(ROWS)
        locks: list[Locks] = [key[start:-9].decode() for key in keys]
        if columns.has("wants"):
            decoded = cache(_decode_wants)
            for index, stored in enumerate(columns.wants()):
                if len(stored) > 1:
                    number = number_of(keys[index])
                    locks[index] = () if number in self._sets_seen else decoded(stored)
                    self._sets_seen.add(number)
                    yield
                elif stored:
                    locks[index] = decoded(stored)
        return locks


def locks_of(wants: tuple[Want, ...]) -> Locks:
    """Converts the wants of a current hold or waiter to the form that they have in Rows."""
    if len(wants) == 1 and wants[0].mode is Mode.EXCLUSIVE:
        return wants[0].name
    return tuple([(name, STORED_MODES[mode]) for name, mode in wants])


def _texts(columns: Columns) -> list[Texts]:
    by = columns["by"]
    if columns.has("by_identity"):
        by = [label or identity for label, identity in zip(by, columns["by_identity"], strict=True)]
    return list(zip(columns["owner"], columns["identity"], columns["reason"], columns["why"], by, strict=True))


def _decode_wants(stored: tuple[bytes, ...]) -> Locks:
    try:
        return tuple([(want.name, want.mode) for want in map(pb.Want.FromString, stored)])
    except DecodeError as error:
        raise CodecError(f"a row of the history has a damaged lock name: {error}") from error
