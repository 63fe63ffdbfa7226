"""Tests that a lease counts from the sending of its request, because the response may be delayed on its way back."""

import pytest

from lockd_client import AsyncLockdClient, LockdClient, now
from lockd_client._engine.leases import Lease
from lockd_client.proto import lockd_pb2
from tests.client.engine_bench import Bench
from tests.client.fake_node import FakeNode

TTL_S = 30
DELAY_S = 1


@pytest.fixture
def slow_node(client_clock):
    """Provides a node whose first response takes longer than the safety margin of a lease."""
    with FakeNode() as node:
        node.after.append(lambda _: client_clock.advance(DELAY_S))
        yield node


def test_delayed_grant_does_not_extend_the_lease(slow_node):
    with LockdClient(port=slow_node.port) as client:
        sent = now()
        answer = client.try_lock("a", ttl=TTL_S)
        assert sent < now() < answer.deadline < sent + TTL_S


async def test_delayed_grant_does_not_extend_the_lease_of_an_asyncio_client(slow_node):
    async with AsyncLockdClient(port=slow_node.port) as client:
        sent = now()
        answer = await client.try_lock("a", ttl=TTL_S)
        assert sent < now() < answer.deadline < sent + TTL_S


def test_delayed_renewals_in_one_response_all_count_from_their_request():
    bench = Bench()
    first_deadline = bench.time + TTL_S
    leases = [Lease(TTL_S, deadline=first_deadline, sent=bench.time, token=token) for token in (7, 8)]
    for lease in leases:
        bench.engine.leases.keep(lease)
    bench.pass_time(TTL_S / 3)
    link = bench.open()
    sent = bench.time
    renewed = lockd_pb2.RenewResponse(outcome=lockd_pb2.RENEWED, lease_remaining_ms=1000 * TTL_S)
    results = [lockd_pb2.Result(id=renewal.id, renew=renewed) for renewal in bench.out()]
    bench.time += DELAY_S
    bench.say(link, *results)
    for lease in leases:
        assert first_deadline < lease.deadline < sent + TTL_S
