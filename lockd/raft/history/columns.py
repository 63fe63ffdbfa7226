"""Decodes many stored rows at once into one list for each field, which takes half the time of decoding each row.

The rows are concatenated and parsed as one PastColumns message, in which every field is repeated. Protobuf omits fields
that have their default value, so those lists alone would not say which row a value came from. Each row is therefore
preceded by a separator, which appends the default value to every list. That value is a marker for the start of a row,
because a row's own values are never the default.
"""

from itertools import compress
from operator import not_
from typing import Any

from google.protobuf.message import DecodeError

from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError
from lockd.raft.history.records import Cursor

_DEFAULTS = {
    field.name: b"" if field.type == field.TYPE_BYTES else getattr(pb.Past(), field.name)
    for field in pb.PastColumns.DESCRIPTOR.fields
}
_SEPARATOR = pb.PastColumns(**{name: [default] for name, default in _DEFAULTS.items()}).SerializeToString()  # type: ignore[arg-type]


class Columns:
    """Gives access to the fields of some stored rows. Any method raises CodecError if a row is damaged."""

    def __init__(self, records: dict[bytes, bytes]) -> None:
        """Parses the rows, which are serialised Past messages under their keys."""
        self.records, self.keys = records, list(records)
        self._decoded: dict[str, list[Any]] = {}
        try:
            self._marked = pb.PastColumns.FromString(_SEPARATOR.join([b"", *records.values()]))
        except DecodeError as error:
            raise self._damaged(str(error)) from error

    def has(self, field: str) -> bool:
        """Returns whether any row has a value for this field."""
        return len(getattr(self._marked, field)) != len(self.keys)

    def __getitem__(self, field: str) -> list[Any]:
        """Returns each row's value of a field that is not repeated in Past."""
        if field not in self._decoded:
            self._decoded[field] = self._checked(self._values(field))
        return self._decoded[field]

    def wants(self) -> list[tuple[bytes, ...]]:
        """Returns each row's serialised Want messages."""
        rows: list[list[bytes]] = []
        for want in self._marked.wants[:]:
            if want:
                rows[-1].append(want)
            else:
                rows.append([])
        return self._checked(list(map(tuple, rows)))

    def _values(self, field: str) -> list[Any]:
        if not self.has(field):
            return [_DEFAULTS[field]] * len(self.keys)
        marked = getattr(self._marked, field)
        if len(marked) == 2 * len(self.keys):  # Every row has a value.
            return list(marked[1::2])
        # A row's value is the last item before the next marker. If the row has none, that item is its own marker.
        items = marked[:]
        return list(compress(items, map(not_, [*items[1:], None])))

    def _checked(self, values: list[Any]) -> list[Any]:
        """Returns the values if there is one for each row. A truncated row can swallow part of the next separator."""
        if len(values) != len(self.keys):
            raise self._damaged(f"{len(self.keys)} rows have {len(values)} values")
        return values

    def _damaged(self, problem: str) -> CodecError:
        first, last = (Cursor.of_key(key).name for key in (self.keys[0], self.keys[-1]))
        return CodecError(f"a row of the history between the locks {first!r} and {last!r} is damaged: {problem}")
