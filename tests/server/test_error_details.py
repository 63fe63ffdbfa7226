"""Tests the details by which clients decide what to do about a refusal."""

import pytest

from lockd_client.proto import lockd_pb2 as pb
from tests.support.eventually import async_eventually
from tests.support.node import Refusal, running


async def refusal_of(request) -> Refusal:
    with pytest.raises(Refusal) as raised:
        await request
    return raised.value


def detail_of(refusal: Refusal) -> pb.ErrorDetail:
    trailer = refusal.trailers["lockd-detail-bin"]
    assert isinstance(trailer, bytes)
    return pb.ErrorDetail.FromString(trailer)


async def exceed_streams() -> Refusal:
    operation = pb.Operation(id=1, is_locked=pb.IsLockedRequest(name="a"))
    async with running(streams_max=1) as node, node.stream(operation) as stream:
        await stream.result()
        return await refusal_of(node.stream().read())


async def exceed_watchers() -> Refusal:
    async with running(watchers_max=1) as node, node.watch() as watch:
        await watch.read()
        return await refusal_of(node.watch().read())


async def exceed_waits() -> Refusal:
    async with running(waits_per_caller_max=1) as node:
        await node.lock("a")
        async with node.stream(pb.Operation(id=1, lock=pb.LockRequest(name="a", wait_ms=-1))):
            await node.waiters("a", 1)
            return await refusal_of(node.lock("a", wait_ms=-1))


async def exceed_calls() -> Refusal:
    operation = pb.Operation(id=1, timeout_ms=60_000, lock=pb.LockRequest(name="a"))
    async with running(leads=False, calls_per_caller_max=1) as node, node.stream(operation):
        await async_eventually(lambda: node.admission.caller_limits.in_flight)
        return await refusal_of(node.lock("b"))


@pytest.mark.parametrize(
    ("exceed", "limit"),
    [
        (exceed_streams, "streams_max"),
        (exceed_watchers, "watchers_max"),
        (exceed_waits, "waits_per_caller_max"),
        (exceed_calls, "calls_per_caller_max"),
    ],
)
async def test_refusal_at_a_limit_of_one_node_names_it(exceed, limit):
    """Clients try another node after these four. A new limit of this kind must refuse with NODE_FULL instead."""
    refusal = await exceed()
    assert refusal.reason == "LIMIT_REACHED"
    assert detail_of(refusal).limit == limit


async def test_refusal_of_a_long_wait_names_its_field():
    """A scheduled job then waits in shorter steps."""
    async with running(wait_max_ms=60_000) as node:
        refusal = await refusal_of(node.lock("a", wait_ms=60_001))
    assert refusal.code.name == "INVALID_ARGUMENT"
    assert detail_of(refusal) == pb.ErrorDetail(limit="wait_max_ms", field="wait_ms", given=60_001, most=60_000)


@pytest.mark.parametrize("ttl_ms", [4999, 60_001])
async def test_refusal_of_a_ttl_gives_the_allowed_range(ttl_ms):
    """A scheduled job then moves its default TTL into that range."""
    async with running(ttl_min_ms=5000, ttl_max_ms=60_000) as node:
        refusal = await refusal_of(node.lock("a", ttl_ms=ttl_ms))
    assert refusal.code.name == "INVALID_ARGUMENT"
    detail = detail_of(refusal)
    assert (detail.field, detail.given, detail.least, detail.most) == ("ttl_ms", ttl_ms, 5000, 60_000)
