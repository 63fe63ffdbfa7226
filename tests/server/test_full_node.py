"""A full node turns away only newcomers, says which limit it has reached, and leaves them to the other nodes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest

from lockd.access.limits import long_calls
from lockd.daemon import node as daemon
from lockd.daemon.usage import MANIFEST_BYTES_MAX
from lockd.diagnosis.findings import diagnose
from lockd.diagnosis.health import StatusResult
from lockd.serving.grpc.sockets import connected
from lockd_client import AsyncLockdClient, LimitReached
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import LockServiceStub
from tests.support import cluster as processes
from tests.support.eventually import TIMEOUT_S, async_eventually, eventually
from tests.support.node import Node, StreamClient, running

pytestmark = pytest.mark.slow

LIMIT, ROOM = 24, 21
WAIT = pb.LockRequest(name="db", wait_ms=-1)


@asynccontextmanager
async def crowd(node: Node, request: pb.LockRequest = WAIT) -> AsyncIterator[list[StreamClient]]:
    """Fills the node's room for waiters with streams that each have a connection, and make this request."""
    async with AsyncExitStack() as stack:
        streams = []
        for _ in range(ROOM):
            stream = StreamClient(LockServiceStub(await stack.enter_async_context(node.connect())).Stream())
            await stream.send(pb.Operation(id=1, lock=request))
            await stream.result()
            streams.append(stream)
        yield streams


async def test_http_waiters_leave_room_for_renewals_releases_and_probes() -> None:
    async with (
        running(http_port=0, connections_max=LIMIT) as node,
        httpx.AsyncClient(
            base_url=f"http://127.0.0.1:{node.daemon.http_port}", timeout=TIMEOUT_S, trust_env=False
        ) as http,
        asyncio.TaskGroup() as group,
    ):
        token = (await node.lock("db", ttl_ms=600_000)).token
        wait = {"name": "db", "waitMs": -1, "mode": "SHARED"}
        proxied = {"X-Forwarded-For": "127.0.0.2"}  # All these requests then have the same address and port.
        for _ in range(ROOM):
            group.create_task(http.post("/v1/lock", json=wait, headers=proxied))
        await node.waiters("db", ROOM)
        for refused in await http.post("/v1/lock", json=wait), await http.get("/v1/watch"):
            assert refused.status_code == 503
            assert refused.headers["connection"] == "close"
            assert refused.json()["detail"].startswith("connections_max: this node is near its limit of 24 HTTP")
        assert (await http.post("/v1/lock", json={"name": "free", "waitMs": -1})).json()["acquired"]
        assert (await http.get("/readyz")).status_code == 200
        assert (await http.post("/v1/renew", json={"token": token, "ttlMs": 600_000})).json()["outcome"] == "RENEWED"
        assert (await http.post("/v1/unlock", json={"token": token})).json()["outcome"] == "RELEASED"
    assert not node.admission.http_calls.callers


@pytest.mark.parametrize("limit", ["connections_max", "streams_max"])
async def test_grpc_newcomer_may_release_and_take_a_free_lock_but_not_wait(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(daemon, "USAGE_INTERVAL_S", 0.0)
    async with running(**{limit: LIMIT}) as node:  # type: ignore[arg-type]  # both are limits
        token = (await node.lock("db")).token
        async with crowd(node) as streams, node.stream(pb.Operation(id=1, lock=WAIT)) as newcomer:
            error = (await newcomer.result()).error
            assert error.reason == "NODE_FULL"
            assert error.message.startswith(limit)
            if limit == "streams_max":  # Otherwise, the newcomer has one of the spare connections.
                await newcomer.send(pb.Operation(id=3, lock=pb.LockRequest(name="free", wait_ms=-1)))
                assert (await newcomer.result()).lock.acquired
            await streams[-1].send(pb.Operation(id=2, lock=WAIT))
            await node.waiters("db", ROOM + 1)

            async def warnings() -> Any:
                return list((await node.cluster.Status(pb.StatusRequest())).warnings)

            found: Any = await async_eventually(warnings)
            assert f"raise limits.{limit}" in found[0].message
            await newcomer.send(pb.Operation(id=2, unlock=pb.UnlockRequest(token=token)))
            assert (await newcomer.result()).unlock.outcome == pb.RELEASED


@pytest.mark.parametrize("limit", ["connections_max", "streams_max"])
async def test_stream_may_wait_beside_idle_clients_until_only_the_spare_room_is_left(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_calls, "SPARE_CONNECTIONS", 1)
    monkeypatch.setattr("lockd.server.services.stream.SPARE_STREAMS", 1)
    async with running(**{limit: LIMIT}) as node, AsyncExitStack() as stack:  # type: ignore[arg-type]  # both are limits
        await node.lock("db")
        await stack.enter_async_context(crowd(node, pb.LockRequest(name="db")))
        reasons = []
        for _ in range(LIMIT - ROOM - 1):
            stream = StreamClient(LockServiceStub(await stack.enter_async_context(node.connect())).Stream())
            await stream.send(pb.Operation(id=1, lock=WAIT))
            await stack.enter_async_context(stream)
            reasons.append((await stream.result()).error.reason)
        assert reasons == ["", ""]
        async with node.stream(pb.Operation(id=1, lock=WAIT)) as last:
            assert (await last.result()).error.reason == "NODE_FULL"


@pytest.mark.parametrize("limit", ["connections_max", "streams_max"])
async def test_waiters_that_fill_a_node_leave_the_whole_reserve_to_holders(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_calls, "SPARE_CONNECTIONS", 1)
    monkeypatch.setattr("lockd.server.services.stream.SPARE_STREAMS", 1)
    async with running(**{limit: LIMIT}) as node:  # type: ignore[arg-type]  # both are limits
        await node.lock("db")
        async with crowd(node), node.stream(pb.Operation(id=1, lock=WAIT)) as newcomer:
            assert (await newcomer.result()).error.reason == "NODE_FULL"


async def test_waiters_leave_a_stream_for_a_holder_with_the_same_identity() -> None:
    """One caller may have 128 of 144 streams, so its share runs out before the node does."""
    async with running(streams_max=144) as node, AsyncExitStack() as stack:
        token = (await node.lock("db")).token
        for _ in range(127):
            waiter = await stack.enter_async_context(node.stream(pb.Operation(id=1, lock=WAIT)))
            result = await waiter.result()
        assert result.error.reason == "NODE_FULL"
        async with node.stream(pb.Operation(id=1, unlock=pb.UnlockRequest(token=token))) as holder:
            assert (await holder.result()).unlock.outcome == pb.RELEASED


async def test_holders_may_use_the_reserve_except_for_the_spare_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_calls, "SPARE_CONNECTIONS", LIMIT - ROOM - 1)
    share = pb.Operation(id=1, lock=pb.LockRequest(name="db", wait_ms=-1, mode=pb.SHARED))
    async with running(connections_max=LIMIT) as node, crowd(node, share.lock), node.stream(share) as fitting:
        assert (await fitting.result()).lock.acquired
        async with node.connect() as channel, StreamClient(LockServiceStub(channel).Stream()) as last:
            await last.send(share)
            assert (await last.result()).error.reason == "NODE_FULL"
            await fitting.send(pb.Operation(id=2, lock=pb.LockRequest(name="free", wait_ms=-1)))
            assert (await fitting.result()).lock.acquired


async def test_unary_call_in_the_reserve_is_refused_only_if_it_would_wait() -> None:
    async with running(connections_max=LIMIT) as node:
        await node.lock("db")
        async with crowd(node):
            slot = {"wants": [pb.Want(name="pool", mode=pb.SLOTS, slots=2)]}
            shared = {"name": "tree/leaf", "mode": pb.SHARED}
            resent = {"name": "x", "request": pb.RequestId(id=b"x", not_after_ms=node.admission.clock_ms + 240_000)}
            reentrant = {"name": "y", "session_id": await node.open_session(), "agent": "a", "reentrant": True}
            fields: Any
            for fields in (slot, shared, resent, reentrant) * 2:
                assert (await node.lock(wait_ms=-1, **fields)).acquired
            both = {"wants": [pb.Want(name="free"), pb.Want(name="x")]}
            for fields in slot, both, {"name": "tree/", "mode": pb.EXCLUSIVE_TREE}:
                with pytest.raises(grpc.aio.AioRpcError, match='connections_max.*do not wait"'):
                    await node.locks.Lock(pb.LockRequest(wait_ms=-1, **fields))


async def test_call_that_queues_after_all_gives_up_its_spare_connection_and_can_be_resent() -> None:
    async with running(connections_max=LIMIT) as node:
        await node.lock("db")
        token = (await node.lock("busy")).token
        session = await node.open_session()
        await node.lock("held", session_id=session)
        id = pb.RequestId(id=b"x", not_after_ms=node.admission.clock_ms + 240_000)
        request = pb.LockRequest(name="busy", wait_ms=-1, session_id=session, request=id)
        async with crowd(node):
            with pytest.raises(grpc.aio.AioRpcError, match="the request is queued"):
                await node.locks.Lock(request)
            assert sum(node.admission.caller_limits.waiting.values()) == ROOM
            await node.unlock(token=token)
            assert (await node.locks.Lock(request)).acquired


async def test_refused_waiter_disconnects_between_its_attempts() -> None:
    async with running(connections_max=LIMIT) as node:
        await node.lock("db")
        async with crowd(node), AsyncLockdClient(f"127.0.0.1:{node.port}", timeout=TIMEOUT_S) as client:
            with pytest.raises(grpc.aio.AioRpcError, match="connections_max"):
                await node.locks.Lock(WAIT)
            waiting = asyncio.ensure_future(client.lock("db").acquire())

            def has_left() -> bool:
                return node.refusals.counts["connections_max"] > 2 and len(connected(node.port)) == ROOM + 1

            await async_eventually(has_left)
            assert not waiting.done()
            waiting.cancel()
            await asyncio.wait([waiting])


def test_client_tries_every_node_before_it_reports_a_limit(tmp_path: Path) -> None:
    with processes.running(tmp_path, settings={"limits": {"streams_max": 1}}) as cluster, ExitStack() as stack:
        *fitting, last = [stack.enter_context(cluster.client(timeout=TIMEOUT_S)) for _ in range(4)]
        for number, client in enumerate(fitting):
            stack.enter_context(client.lock(str(number), ttl=3600))
        with pytest.raises(LimitReached, match="streams_max") as raised:
            last.is_locked("db")
        assert set(raised.value.endpoints) == set(cluster.endpoints())
        assert cluster.wait_for_log(1, "a limit has refused a call")["limit"] == "streams_max"


def test_doctor_advises_a_restart_when_the_manifest_is_large(tmp_path: Path) -> None:
    with processes.running(tmp_path, 1) as cluster:
        with (cluster.nodes[1].data / "store/MANIFEST-000000").open("wb") as sparse:
            sparse.truncate(MANIFEST_BYTES_MAX)
        cluster.wait_for_log(1, "node 1 has")
        findings = diagnose((StatusResult("", eventually(lambda: cluster.status(1))),))
        assert any("manifest" in each.what and each.do.startswith("Restart") for each in findings)
