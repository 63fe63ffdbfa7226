"""Checks over real gRPC streams that both clients use a renewal's response after its attempt has timed out."""

import asyncio
from collections.abc import Iterator

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.fake_state import State
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def shorter_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd_client._engine.operation.SLACK_MAX_S", 1)


@pytest.fixture
def nodes() -> Iterator[list[FakeNode]]:
    state = State()
    with FakeNode(1, state=state) as one, FakeNode(2, state=state) as two:
        yield [one, two]


def answer_late(slow: FakeNode, silent: FakeNode) -> None:
    """Holds back the first renewal until the client has repeated it on the other node, which never responds."""
    slow.before.append(slow.hang)
    silent.before.extend([silent.hang] * 10)
    eventually(lambda: silent.calls(lockd_pb2.RenewRequest))
    slow.before.extend([slow.hang] * 10)
    slow.resume()


def recover(nodes: list[FakeNode]) -> None:
    for node in nodes:
        node.before.clear()
        node.resume()


@pytest.mark.usefixtures("frequent_renewals")
def test_late_responses_extend_the_blocking_clients_lease(nodes: list[FakeNode]) -> None:
    with (
        LockdClient(endpoints=[node.endpoint for node in nodes]) as client,
        client.lock("a", ttl=LONG_TTL_S) as lock,
    ):
        lease = lock._holding.lease
        assert lease is not None
        first_deadline = lease.deadline
        answer_late(*nodes)
        eventually(lambda: lease.deadline > first_deadline)
        recover(nodes)
    assert not nodes[0].holds


@pytest.mark.usefixtures("frequent_renewals")
def test_async_client_extends_its_lease_when_a_renewal_response_arrives_after_the_timeout(
    nodes: list[FakeNode],
) -> None:
    async def main() -> None:
        client = AsyncLockdClient(endpoints=[node.endpoint for node in nodes])
        async with client, client.lock("a", ttl=LONG_TTL_S) as lock:
            lease = lock._holding.lease
            assert lease is not None
            first_deadline = lease.deadline
            await asyncio.to_thread(answer_late, *nodes)
            await asyncio.to_thread(eventually, lambda: lease.deadline > first_deadline, TIMEOUT_S)
            recover(nodes)

    asyncio.run(main())
    assert not nodes[0].holds
