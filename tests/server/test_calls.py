"""Tests each unary RPC of lockd.v1 from the point of view of a gRPC client."""

import asyncio
from collections.abc import Awaitable
from typing import Any

import grpc
import pytest

from lockd.machine.constants import VERSION
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb
from tests.support.event_loops import on_stall_free_loop
from tests.support.eventually import async_eventually
from tests.support.node import Refusal, running

CLIENT = bytes(range(16))


def request(sequence: int, **fields: Any) -> pb.RequestId:
    return pb.RequestId(client=CLIENT, sequence=sequence, not_after_ms=240_000, **fields)


async def refusal(call: Awaitable[Any]) -> Refusal:
    with pytest.raises(Refusal) as raised:
        await call
    return raised.value


# -- locks


async def test_grpc_responses_reflect_the_state_of_a_lock_from_acquisition_to_release():
    async with running() as node:
        lock = await node.lock("a", ttl_ms=60_000, owner="me", reason="why", metadata={"job": "1"})
        assert (lock.outcome, lock.acquired, lock.token, lock.count) == (pb.GRANTED, True, 1, 1)
        assert lock.lease_remaining_ms == 60_000
        found = (await node.get("a")).holders[0]
        assert (found.name, found.token, found.owner, found.reason) == ("a", 1, "me", "why")
        assert (found.mode, found.ttl_ms, found.count, found.names) == (pb.EXCLUSIVE, 60_000, 1, 1)
        assert dict(found.metadata) == {"job": "1"}
        assert (await node.call("Renew", token=1, ttl_ms=80_000)).lease_remaining_ms == 80_000
        assert (await node.call("CheckToken", name="a", token=1)).is_current
        assert (await node.call("IsLocked", name="a")).is_locked
        unlock = await node.unlock(token=1, name="a")
        assert (unlock.outcome, unlock.released, unlock.count) == (pb.RELEASED, True, 0)
        assert (await node.unlock(token=1)).outcome == pb.NOT_HELD
        assert (await node.call("Renew", token=1, ttl_ms=80_000)).outcome == pb.NOT_HELD
        assert not (await node.call("CheckToken", name="a", token=1)).is_current


async def test_request_for_a_held_lock_returns_the_holder_or_waits():
    async with running() as node:
        held = await node.lock("a", owner="first")
        at_once = await node.lock("a")
        assert (at_once.outcome, at_once.acquired) == (pb.HELD_BY_OTHER, False)
        assert [holder.owner for holder in at_once.holders] == ["first"]
        waiting = asyncio.ensure_future(node.lock("a", wait_ms=60_000, owner="second"))
        found = await node.waiters("a", 1)
        assert [(waiter.owner, waiter.position) for waiter in found.waiters] == [("second", 0)]
        await node.unlock(token=held.token)
        granted = await waiting
        assert (granted.outcome, granted.token) == (pb.GRANTED, held.token + 1)


async def test_expired_wait_returns_timed_out_with_the_holder():
    async with running() as node:
        await node.lock("a", owner="first")
        late = await node.lock("a", wait_ms=1)
        assert (late.outcome, late.holders[0].owner) == (pb.TIMED_OUT, "first")


async def test_lock_set_is_acquired_atomically():
    async with running() as node:
        wants = [pb.Want(name="a"), pb.Want(name="b", mode=pb.SHARED)]
        granted = await node.lock(wants=wants)
        assert granted.acquired
        assert (await node.lock("b", mode=pb.SHARED)).acquired
        refused = await node.lock(wants=[pb.Want(name="b"), pb.Want(name="c")])
        assert [holder.names for holder in refused.holders] == [2, 1]
        assert not (await node.call("IsLocked", name="c")).is_locked


async def test_responses_report_when_a_force_released_lock_can_be_acquired_again():
    async with running() as node:
        held = await node.lock("a", lock_delay_ms=60_000)
        broken = await node.unlock(token=held.token, force=True, reason="stuck", owner="operator")
        assert broken.released
        refused = await node.lock("a")
        assert refused.outcome == pb.HELD_BY_OTHER
        assert refused.delayed_until_ms > refused.clock_ms
        found = await node.call("IsLocked", name="a")
        assert (found.is_locked, found.delayed_until_ms) == (False, refused.delayed_until_ms)


async def test_lock_listing_is_filtered_and_paginated():
    async with running() as node:
        for number in range(4):
            await node.lock(f"jobs/{number}", mode=number % 2, owner=f"owner{number // 2}")
        await node.lock("other")
        page = await node.call("List", prefix="jobs/", limit=3)
        assert [holder.name for holder in page.holders] == ["jobs/0", "jobs/1", "jobs/2"]
        rest = await node.call("List", prefix="jobs/", after=page.next, with_waiters=True)
        assert ([holder.name for holder in rest.holders], rest.next) == (["jobs/3"], "")
        shared = await node.call("List", owner="owner0", mode=pb.ONLY_SHARED)
        assert [holder.name for holder in shared.holders] == ["jobs/1"]


# -- sessions


async def test_session_holds_reentrant_locks_until_it_is_closed():
    async with running() as node:
        opened = await node.call("OpenSession", ttl_ms=120_000, owner="me")
        assert (opened.ttl_ms, opened.lease_remaining_ms) == (120_000, 120_000)
        session = opened.session_id
        held = await node.lock("a", session_id=session, agent="t1")
        again = await node.lock("a", session_id=session, agent="t1", reentrant=True)
        assert (again.token, again.count) == (held.token, 2)
        upgrade = [await node.lock("b", session_id=session, agent="t1", mode=pb.SHARED)]
        upgrade += [await node.lock("b", session_id=session, agent="t1", reentrant=True)]
        assert [one.outcome for one in upgrade] == [pb.GRANTED, pb.UPGRADE_REFUSED]
        assert (await node.unlock(name="a", session_id=session, agent="t1")).count == 1
        assert (await node.call("KeepAlive", session_id=session)).lease_remaining_ms == 120_000
        assert (await refusal(node.call("Renew", token=held.token, ttl_ms=120_000))).reason == "IN_SESSION"
        await node.call("CloseSession", session_id=session)
        assert not (await node.call("IsLocked", name="a")).is_locked
        ended = await refusal(node.call("KeepAlive", session_id=session))
        assert (ended.code, ended.reason) == (grpc.StatusCode.FAILED_PRECONDITION, "SESSION_ENDED")


async def test_deadlock_response_contains_the_cycle():
    async with running() as node:
        ann, bob = await node.open_session(), await node.open_session()
        await node.lock("a", session_id=ann, agent="t", owner="ann")
        await node.lock("b", session_id=bob, agent="t", owner="bob")
        waiting = asyncio.ensure_future(node.lock("b", session_id=ann, agent="t", owner="ann", wait_ms=-1))
        await node.waiters("b", 1)
        refused = await node.lock("a", session_id=bob, agent="t", owner="bob", wait_ms=-1)
        assert refused.outcome == pb.DEADLOCK
        assert [(link.owner, link.name) for link in refused.cycle] == [("bob", "a"), ("ann", "b")]
        await node.call("CloseSession", session_id=bob)
        assert (await waiting).acquired


# -- request ids


async def test_retried_request_gets_its_original_response():
    async with running() as node:
        first = await node.lock("a", request=request(1), attempt=1)
        again = await node.lock("a", request=request(1), attempt=2)
        assert (again.outcome, again.token) == (pb.GRANTED, first.token)
        other = await refusal(node.lock("b", request=request(1)))
        assert (other.code, other.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "ID_REUSED")
        await node.unlock(token=first.token, request=request(2, answered_below=2))
        answered = await refusal(node.lock("a", request=request(1)))
        assert (answered.code, answered.reason) == (grpc.StatusCode.FAILED_PRECONDITION, "ANSWERED")
        free = pb.RequestId(id=b"anything", not_after_ms=240_000)
        tokens = {(await node.lock("c", request=free)).token for _ in range(2)}
        assert len(tokens) == 1


async def test_retry_of_a_waiting_lock_request_supersedes_the_earlier_attempt():
    async with running() as node:
        held = await node.lock("a")
        attempts = []
        for attempt in (1, 2):
            attempts.append(asyncio.ensure_future(node.lock("a", wait_ms=-1, request=request(1), attempt=attempt)))
            await node.waiters("a", 1)
        superseded = await refusal(attempts[0])
        assert (superseded.code, superseded.reason) == (grpc.StatusCode.ABORTED, "SUPERSEDED")
        await node.unlock(token=held.token)
        assert (await attempts[1]).acquired


async def test_cancel_rpc_cancels_a_request_whether_it_is_already_waiting_or_arrives_later():
    async with running() as node:
        await node.lock("a")
        waiting = asyncio.ensure_future(node.lock("a", wait_ms=-1, request=request(1)))
        await node.waiters("a", 1)
        assert (await node.call("Cancel", request=request(1))).outcome == pb.CANCELLED
        assert (await waiting).outcome == pb.CANCELLED
        await node.call("Cancel", request=request(2))
        assert (await node.lock("b", request=request(2))).outcome == pb.CANCELLED
        await node.call("Cancel", request=request(3))
        cancelled = await refusal(node.call("OpenSession", ttl_ms=120_000, request=request(3)))
        assert (cancelled.code, cancelled.reason) == (grpc.StatusCode.FAILED_PRECONDITION, "CANCELLED")


# -- deadlines and callers that go


async def test_grpc_deadline_ends_the_wait_and_removes_the_waiter():
    async with running() as node:
        await node.lock("a")
        refused = await refusal(node.lock("a", wait_ms=-1, deadline_s=0.2))
        assert (refused.code, refused.reason) in (
            (grpc.StatusCode.DEADLINE_EXCEEDED, "DEADLINE_REACHED"),
            (grpc.StatusCode.UNKNOWN, "OUTCOME_UNKNOWN"),  # A stall has kept the request from being queued in time.
            (grpc.StatusCode.DEADLINE_EXCEEDED, ""),
        )
        await node.waiters("a", 0)


@on_stall_free_loop
async def test_lock_wait_may_outlast_the_servers_default_request_deadline():
    async with running(default_deadline_ms=100) as node:
        held = await node.lock("a")
        waits = []
        for wait_ms in (60_000, -1):
            waits.append(asyncio.ensure_future(node.lock("a", wait_ms=wait_ms)))
            await node.waiters("a", len(waits))
        await async_eventually(lambda: node.admission.clock_ms > 300)
        await node.unlock(token=held.token)
        first = await waits[0]
        assert first.acquired
        await node.unlock(token=first.token)
        assert (await waits[1]).acquired


async def test_cancelled_call_removes_its_waiter():
    async with running() as node:
        await node.lock("a")
        waiting = asyncio.ensure_future(node.lock("a", wait_ms=-1))
        await node.waiters("a", 1)
        waiting.cancel()
        await node.waiters("a", 0)


async def test_without_a_leader_lock_fails_but_status_and_stale_reads_work():
    async with running(leads=False, default_deadline_ms=300) as node:
        refused = await refusal(node.lock("a"))
        assert (refused.code, refused.reason) == (grpc.StatusCode.UNAVAILABLE, "NO_LEADER")
        assert "lockd-leader" not in refused.trailers
        status = await node.cluster.Status(pb.StatusRequest())
        assert (status.leader_id, status.leader_address) == (0, "")
        stale = await node.call("IsLocked", name="a", consistency=pb.STALE)
        assert stale.HasField("staleness"), "what the node itself knows can be asked for"


# -- the rest of an answer


async def test_stale_reads_report_their_staleness():
    async with running() as node:
        await node.lock("a")
        for method in ("IsLocked", "Get"):
            before = node.replica.log.applied  # The node may append entries of its own meanwhile.
            answer = await node.call(method, name="a", consistency=pb.STALE)
            assert [holder.name for holder in answer.holders] == ["a"]
            assert before <= answer.staleness.applied_index <= node.replica.log.applied
            assert answer.staleness.news_age_ms == 0
        assert len((await node.call("List", consistency=pb.STALE)).holders) == 1
        assert not (await node.call("Get", name="a")).HasField("staleness")


async def test_responses_and_errors_carry_the_leader_address():
    async with running() as node:
        call = node.locks.IsLocked(pb.IsLockedRequest(name="a"))
        await call
        assert (await call.trailing_metadata())["lockd-leader"] == "127.0.0.1:2080"
        refused = await refusal(node.lock(""))
        assert refused.trailers["lockd-leader"] == "127.0.0.1:2080"


async def test_status_reports_counts_leader_and_versions():
    async with running() as node:
        session = await node.open_session()
        await node.lock("a")
        waiting = asyncio.ensure_future(node.lock("a", session_id=session, wait_ms=-1))
        await node.waiters("a", 1)
        await async_eventually(lambda: node.replica.state.scalars.version == VERSION)
        status = await node.cluster.Status(pb.StatusRequest())
        assert (status.held_locks, status.waiters, status.sessions, status.revision) == (1, 1, 1, 2)
        assert (status.role, status.leader_id, status.leader_address) == ("leader", 1, "127.0.0.1:2080")
        assert (status.version_in_force, status.machine_version) == (VERSION, VERSION)
        await node.call("CloseSession", session_id=session)
        assert (await refusal(waiting)).reason == "SESSION_ENDED"


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("method", "fields", "message"),
    [
        ("Lock", {"name": "a", "wants": [pb.Want(name="b")]}, "wants cannot be combined with name or mode"),
        ("Lock", {"mode": pb.SHARED, "wants": [pb.Want(name="b")]}, "wants cannot be combined with name or mode"),
        ("Lock", {"name": "a", "mode": 7}, "mode is 7; it must be 0 to 5"),
        ("Lock", {"name": "a", "request": pb.RequestId(id=b"x", sequence=1, not_after_ms=1)}, "request.id cannot be"),
        ("Lock", {"name": "a", "request": pb.RequestId(client=CLIENT, not_after_ms=1)}, "request.sequence is 0"),
        ("Cancel", {}, "request.id has 0 bytes"),
        ("List", {"mode": 9}, "mode is 9; it must be 0 to 2"),
        ("Get", {"name": "a", "consistency": 2}, "consistency is 2; it must be 0 to 1"),
        ("Get", {"name": "", "consistency": pb.STALE}, "name is empty"),
    ],
)
async def test_grpc_request_with_invalid_or_conflicting_fields_fails_with_invalid_argument(method, fields, message):
    async with running() as node:
        refused = await refusal(node.call(method, **fields))
        assert (refused.code, refused.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "INVALID_ARGUMENT")
        assert refused.message.startswith(message)


async def test_undecodable_request_is_an_invalid_argument():
    async with running() as node:
        call: Any = node.channel.unary_unary("/lockd.v1.LockService/Lock")
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await call(b"\x0a\x01\xff")
        assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert Refusal(raised.value).message.startswith("LockRequest does not decode")


# -- lockapi


async def test_lockapi_releases_only_locks_acquired_through_lockapi():
    async with running() as node:
        foo, bar = lockapi_pb2.LockName(name="foo"), lockapi_pb2.LockName(name="bar")
        assert (await node.lockapi.Lock(foo)).success
        assert not (await node.lockapi.Lock(foo)).success
        assert (await node.lockapi.IsLocked(foo)).is_locked
        assert (await node.lockapi.Unlock(foo)).success
        assert not (await node.lockapi.Unlock(foo)).success
        await node.lock("bar")
        assert not (await node.lockapi.Unlock(bar)).success
