"""Checks the errors that the client raises when a node responds but the cluster has no leader."""

import asyncio
import pickle
import socket
from collections.abc import Iterator

import grpc
import pytest

from lockd_client import AsyncLockdClient, LockdClient, LockdError, OutcomeUnknown, Unavailable
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.support.client_time import ClientClock

pytestmark = pytest.mark.usefixtures("stall_free_clock")


@pytest.fixture
def node() -> Iterator[FakeNode]:
    """Provides the last running node of three, which answers Status calls and rejects all others."""
    with FakeNode(leader_id=0) as node:
        node.peers = [lockd_pb2.Peer(node_id=number) for number in (2, 3)]
        node.before.extend([Fail(grpc.StatusCode.UNAVAILABLE, "NO_LEADER")] * 1000)
        yield node


@pytest.fixture(params=[True, False], ids=["all endpoints", "one endpoint"])
def endpoints(request: pytest.FixtureRequest, node: FakeNode) -> Iterator[list[str]]:
    """Lists the node's endpoint, optionally with two reserved ports on which nothing listens."""
    with socket.socket() as second, socket.socket() as third:
        for taken in (second, third):
            taken.bind(("127.0.0.1", 0))
        others = [f"127.0.0.1:{taken.getsockname()[1]}" for taken in (second, third)]
        yield [node.endpoint, *(others if request.param else [])]


def check(error: LockdError, node: FakeNode) -> None:
    assert isinstance(error, Unavailable)
    assert (error.reason, error.reachable, error.members) == ("NO_LEADER", 1, 3)
    assert error.last_error == f"no quorum: {node.endpoint} reaches 1 of 3 nodes"
    assert str(error).startswith("The cluster has no leader, and nothing was changed.")
    copied = pickle.loads(pickle.dumps(error))
    assert (str(copied), copied.members) == (str(error), 3)


def test_no_quorum_error_reports_how_many_members_are_reachable(
    node: FakeNode, endpoints: list[str], client_clock: ClientClock
) -> None:
    with LockdClient(endpoints=endpoints, timeout=1) as client:
        client_clock.skip_backoffs(client)
        for call in (lambda: client.is_locked("a"), lambda: client.lock("a").acquire(), lambda: client.Lock("a")):
            with pytest.raises(Unavailable) as raised:
                call()
            check(raised.value, node)


def test_asyncio_client_reports_a_missing_quorum(node: FakeNode, endpoints: list[str]) -> None:
    async def main() -> None:
        async with AsyncLockdClient(endpoints=endpoints, timeout=1) as client:
            with pytest.raises(Unavailable) as read:
                await client.is_locked("a")
            check(read.value, node)

    asyncio.run(main())


def test_unknown_outcome_reports_how_many_members_are_reachable(node: FakeNode) -> None:
    node.before.clear()
    node.before.extend([Fail(grpc.StatusCode.UNKNOWN, "OUTCOME_UNKNOWN")] * 1000)
    with LockdClient(port=node.port, timeout=1) as client:
        with pytest.raises(OutcomeUnknown) as raised:
            client.try_lock("a", ttl=0)
        assert (raised.value.reason, raised.value.reachable, raised.value.members) == ("OUTCOME_UNKNOWN", 1, 3)


def test_election_is_not_reported_as_a_missing_quorum(node: FakeNode) -> None:
    node.peers = [lockd_pb2.Peer(node_id=number, connected=True) for number in (2, 3)]
    with (
        LockdClient(port=node.port, timeout=1) as client,
        pytest.raises(Unavailable, match="no leader yet: .* reaches 3 of 3"),
    ):
        client.is_locked("a")


@pytest.mark.slow
def test_unavailable_error_does_not_repeat_the_cluster_size_a_node_reported_before_it_stopped(node: FakeNode) -> None:
    with LockdClient(port=node.port, timeout=1) as client:
        with pytest.raises(Unavailable):
            client.is_locked("a")
        node.stop()
        with pytest.raises(Unavailable):  # The node's last replies can still arrive during this call.
            client.is_locked("a")
        with pytest.raises(Unavailable) as raised:
            client.is_locked("a")
        assert (raised.value.reason, raised.value.members) == ("UNAVAILABLE", 0)
