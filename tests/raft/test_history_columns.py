"""Checks that decoding rows in bulk gives the same values as decoding them one at a time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lockd.proto import log_pb2 as pb
from lockd.raft.errors import CodecError
from lockd.raft.history.columns import Columns
from lockd.raft.history.records import cursor_of_end

SINGLE_FIELDS = [field.name for field in pb.PastColumns.DESCRIPTOR.fields if field.name != "wants"]

_numbers = st.sampled_from([0, 1, 128, 2**64 - 1])
_texts = st.sampled_from(["", "job@host", "\0", "\x08\x00\x1a\x00", "größe" * 40])
_wants = st.builds(pb.Want, name=st.sampled_from(["a", "db/"]), mode=st.sampled_from(pb.Mode.values()))
_rows = st.builds(
    pb.Past,
    wants=st.lists(_wants, max_size=3),
    end=st.sampled_from(pb.End.values()),
    slots=st.lists(st.just(pb.Slots(name="a", take=1)), max_size=1),
    **dict.fromkeys(("token", "session", "since_ms", "ended_ms", "replaces"), _numbers),
    **dict.fromkeys(("owner", "identity", "reason", "why", "by", "by_identity", "by_credential", "at"), _texts),
)


def columns_of(*rows):
    return Columns({cursor_of_end(f"lock{index}", 1).key: row for index, row in enumerate(rows)})


@given(st.lists(_rows, max_size=4))
def test_each_column_has_the_value_of_each_row(rows):
    columns = columns_of(*[row.SerializeToString() for row in rows])
    for field in SINGLE_FIELDS:
        expected = [getattr(row, field) for row in rows]
        assert (columns[field], columns.has(field)) == (expected, any(expected))
    assert [list(map(pb.Want.FromString, wants)) for wants in columns.wants()] == [list(row.wants) for row in rows]


def test_the_columns_have_the_field_numbers_of_a_stored_row():
    for field in pb.PastColumns.DESCRIPTOR.fields:
        assert field.number == pb.Past.DESCRIPTOR.fields_by_name[field.name].number


def test_a_row_that_is_cut_short_is_not_filled_up_from_the_next_one():
    intact = pb.Past(token=7, owner="a rather long owner label", ended_ms=9).SerializeToString()
    for length in range(3, intact.index(b"label")):
        with pytest.raises(CodecError, match="between the locks 'lock0' and 'lock1' is damaged"):
            [columns_of(intact[:length], intact)[field] for field in SINGLE_FIELDS]
