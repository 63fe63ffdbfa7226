"""Checks that converting a large response in steps gives the JSON of protobuf's own converter."""

import asyncio
import json
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from lockd.serving.http.messages import STEP_BYTES, to_json, to_json_in_steps
from lockd_client.proto import event_pb2, handover_pb2
from lockd_client.proto import lockd_pb2 as pb

AWKWARD_TEXT = 'a "quote", \\, %s, \0, \n, </script>, größe and 🔒'
SPANS = [
    pb.Span(),
    pb.Span(kind=pb.SPAN_WAIT, name=AWKWARD_TEXT, mode=pb.SHARED, tree=True, other_names=2**32 - 1, token=2**64 - 1),
    pb.Span(end=999),  # type: ignore[arg-type]  # This value is not in the enum.
]


@pytest.mark.parametrize(
    "message",
    [
        pb.TimelineResponse(rows=[{"label": AWKWARD_TEXT, "spans": SPANS * 50, "merged": [{"count": 3}, {}]}, {}]),
        pb.ReportResponse(names=[{"name": AWKWARD_TEXT, "tree": True}] * 100, holders=[{"worst": SPANS[1]}, {}]),
        pb.BlockersResponse(wait=SPANS[1], holders=SPANS * 50, total_holders=150),
        pb.ActivityResponse(buckets=[{"grants": 1, "held": 1 / 3, "complete": True}, {}] * 200),
    ],
    ids=lambda message: message.DESCRIPTOR.name,
)
def test_incremental_json_conversion_matches_the_standard_converter(message):
    assert message.ByteSize() > STEP_BYTES
    expected = json.loads(to_json(message))
    assert json.loads(asyncio.run(to_json_in_steps(message))) == expected


SAMPLES = {FieldDescriptor.CPPTYPE_STRING: AWKWARD_TEXT, FieldDescriptor.CPPTYPE_BOOL: True}

LISTS = [
    field
    for module in (pb, handover_pb2, event_pb2)
    for kind in module.DESCRIPTOR.message_types_by_name.values()
    for field in kind.fields
    if field.is_repeated and field.message_type and not field.message_type.GetOptions().map_entry
]


def sample(field: Any) -> Any:
    """Returns a value for a field, in which every nested field is set, apart from the well-known types."""
    if (kind := field.message_type) is None:
        value = b"\xff" if field.type == FieldDescriptor.TYPE_BYTES else SAMPLES.get(field.cpp_type, 1)
    elif kind.GetOptions().map_entry:
        key, item = map(sample, kind.fields)
        return {key: item}
    elif kind.file.package == "google.protobuf":
        return None
    else:
        value = {each.name: sample(each) for each in kind.fields}
    return [value, value] if field.is_repeated else value


@pytest.mark.parametrize("field", LISTS, ids=lambda field: field.full_name)
async def test_full_and_empty_rows_of_every_list_match_the_standard_converter(field):
    message = GetMessageClass(field.containing_type)(**{field.name: [*sample(field), {}]})
    while message.ByteSize() <= STEP_BYTES:
        message.MergeFromString(message.SerializeToString())
    expected = json.loads(to_json(message))
    assert json.loads(await to_json_in_steps(message)) == expected
