"""Checks that converting a large response in steps gives the JSON of protobuf's own converter."""

import asyncio
import json

import pytest

from lockd.serving.http.messages import STEP_BYTES, to_json, to_json_in_steps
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
