"""Tests that `lockd grace` finds the node that times the grace period, even while that node is starting."""

import json
from typing import Any

import grpc

from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import run
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S

RESTORED = 1


class Node(FakeNode):
    """A node of a cluster that waits for its grace period. It fails its first `failures` Status calls."""

    def __init__(self, node_id: int, *, failures: int = 0, restored_at: str = "") -> None:
        self.failures, self.restored_at = failures, restored_at
        self.requested_ms: list[int] = []
        super().__init__(node_id, leader_id=0)

    def Status(self, request: pb.StatusRequest, context: Any) -> pb.StatusResponse:
        if self.failures:
            self.failures -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "starting")
        status = super().Status(request, context)
        status.problems.add(kind="grace_period", node_id=RESTORED, message="It waits.")
        if self.restored_at:
            status.peers.add(node_id=RESTORED, address=self.restored_at)
        return status

    def ShortenGrace(self, request: pb.ShortenGraceRequest, context: Any) -> pb.ShortenGraceResponse:
        if self.failures:
            context.abort(grpc.StatusCode.UNAVAILABLE, "starting")
        self.requested_ms.append(request.remaining_ms)
        return pb.ShortenGraceResponse()


def test_grace_end_waits_for_a_restored_node_that_does_not_answer_yet():
    with Node(RESTORED, failures=2) as restored, Node(2, restored_at=restored.endpoint) as other:
        result = run(other.endpoint, "grace", "--end", "--yes", "--timeout", str(TIMEOUT_S))
    assert (result.exit_code, restored.requested_ms, other.requested_ms) == (0, [0], [])


def test_grace_is_shown_without_the_restored_node():
    with Node(RESTORED, failures=1000) as restored, Node(2, restored_at=restored.endpoint) as other:
        assert run(other.endpoint, "grace").stdout == "It waits.\n"
        assert json.loads(run(other.endpoint, "grace", "-o", "json").stdout) == {
            "is_running": True,
            "message": "It waits.",
        }
