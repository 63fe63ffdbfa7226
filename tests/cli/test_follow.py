"""`--follow` of the workflow commands goes on when a proxy resets the quiet stream, or has other brief trouble."""

from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from lockd.cli.workflows import client as workflow_client
from lockd_client._config.settings import Settings
from lockd_client._rpc import channel_pool
from lockd_client._rpc.channel_pool import ChannelPool
from lockd_client._rpc.credentials import Credentials
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode


@pytest.mark.parametrize("code", [grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN])
def test_following_a_workflow_job_reconnects_after_the_grpc_stream_is_reset(code: grpc.StatusCode) -> None:
    """Any server-streaming call will do, so a fake node stands in for the service."""
    access: Any = SimpleNamespace(timeout=60.0, service=SimpleNamespace(protocol="lockd.v1.LockService"))
    with FakeNode() as node, closing(ChannelPool(Credentials(Settings(endpoints=(node.endpoint,))))) as channels:
        node.before.append(Fail(code, details="Received RST_STREAM with error code 2"))
        connection = workflow_client.Connection(access, node.endpoint, channels)
        responses = connection.stream("Watch", lockd_pb2.WatchRequest, lockd_pb2.WatchResponse)(from_revision=8)
        assert next(responses).revision == 7
        assert len(node.calls(lockd_pb2.WatchRequest)) == 2


def test_following_a_workflow_job_outlasts_a_failed_tls_handshake_after_a_reply(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failure_of = channel_pool.failure_of
    monkeypatch.setattr(channel_pool, "failure_of", lambda *given: replace(failure_of(*given), give_up_after=0))
    access: Any = SimpleNamespace(timeout=60.0, service=SimpleNamespace(protocol="lockd.v1.LockService"))
    with FakeNode() as node, closing(ChannelPool(Credentials(Settings(endpoints=(node.endpoint,))))) as channels:
        node.after.append(Fail(grpc.StatusCode.UNAVAILABLE))
        connection = workflow_client.Connection(access, node.endpoint, channels)
        responses = connection.stream("Watch", lockd_pb2.WatchRequest, lockd_pb2.WatchResponse)(from_revision=8)
        assert next(responses).revision == 7
        assert next(responses).revision == 7
        assert len(node.calls(lockd_pb2.WatchRequest)) == 2
