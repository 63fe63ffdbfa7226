"""Tests that programs decide by structured reasons, and derive them from the words of 0.20, which sends none."""

import pytest

from lockd_client import InvalidArgument
from lockd_client._rpc import release_0_20
from lockd_client._rpc.status import status_of
from lockd_client.handover import HandoverClient
from lockd_client.proto import lockd_pb2 as pb


@pytest.mark.parametrize(
    ("complaint", "extra"),
    [
        ("cluster.yml names node 12, which is not a member: delete it from the file, or add it", 12),
        ("cluster.yml does not name node 2, which is a member: this node cannot reach it", 0),
    ],
)
def test_extra_node_is_derived_from_the_complaint_of_0_20(complaint, extra):
    assert status_of(pb.StatusResponse(members_complaint=complaint)).extra_node_id == extra


@pytest.mark.parametrize("field", ["owner", "wants", "wants[1].name", "request.id"])
def test_invalid_field_is_derived_from_the_message_of_0_20(field):
    assert release_0_20.detail_of("INVALID_ARGUMENT", f"{field} has 300 bytes; the limit is 256").field == field


def test_client_renames_an_invalid_field_without_reading_the_nodes_message(lockd_client, monkeypatch):
    monkeypatch.setattr(release_0_20, "detail_of", lambda *_: pb.ErrorDetail())
    with pytest.raises(InvalidArgument, match=r"^names\[1\] has the control character"):
        lockd_client.lock_all(["a", "b\n"]).acquire()


@pytest.mark.parametrize(
    ("state", "summary"),
    [("RETRYING", "in progress"), ("SUCCEEDED", "success"), ("FAILED", "failed"), ("CANCELLED", "failed")],
)
def test_summary_of_a_handover_follows_its_state_whatever_its_message_says(state, summary):
    handover = {"src_uri": "sqlite:////a.db", "contact": "ann@example.org", "handover_token": "t", "state": state}
    handover["current_message"] = "A connection has failed"
    assert HandoverClient().handover_summary_email([handover], "ann@example.org") == {"a": summary}
