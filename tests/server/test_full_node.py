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
        assert (await http.get("/readyz")).status_code == 200
        assert (await http.post("/v1/renew", json={"token": token, "ttlMs": 600_000})).json()["outcome"] == "RENEWED"
        assert (await http.post("/v1/unlock", json={"token": token})).json()["outcome"] == "RELEASED"
    assert not node.admission.http_calls.callers


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["connections_max", "streams_max"])
async def test_grpc_newcomer_may_release_but_not_wait(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daemon, "USAGE_INTERVAL_S", 0.0)
    async with running(**{limit: LIMIT}) as node:  # type: ignore[arg-type]  # both are limits
        token = (await node.lock("db")).token
        async with crowd(node) as streams, node.stream(pb.Operation(id=1, lock=WAIT)) as newcomer:
            error = (await newcomer.result()).error
            assert error.reason == "NODE_FULL"
            assert error.message.startswith(limit)
            await streams[-1].send(pb.Operation(id=2, lock=WAIT))
            await node.waiters("db", ROOM + 1)

            async def warnings() -> Any:
                return list((await node.cluster.Status(pb.StatusRequest())).warnings)

            found: Any = await async_eventually(warnings)
            assert f"raise limits.{limit}" in found[0].message
            await newcomer.send(pb.Operation(id=2, unlock=pb.UnlockRequest(token=token)))
            assert (await newcomer.result()).unlock.outcome == pb.RELEASED


@pytest.mark.slow
async def test_holders_may_use_the_reserve_except_for_the_spare_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_calls, "SPARE_CONNECTIONS", LIMIT - ROOM - 1)
    share = pb.Operation(id=1, lock=pb.LockRequest(name="db", wait_ms=-1, mode=pb.SHARED))
    async with running(connections_max=LIMIT) as node, crowd(node, share.lock), node.stream(share) as fitting:
        assert (await fitting.result()).lock.acquired
        async with node.connect() as channel, StreamClient(LockServiceStub(channel).Stream()) as last:
            await last.send(share)
            assert (await last.result()).error.reason == "NODE_FULL"


@pytest.mark.slow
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


@pytest.mark.slow
def test_client_tries_every_node_before_it_reports_a_limit(tmp_path: Path) -> None:
    with processes.running(tmp_path, settings={"limits": {"streams_max": 1}}) as cluster, ExitStack() as stack:
        *fitting, last = [stack.enter_context(cluster.client(timeout=TIMEOUT_S)) for _ in range(4)]
        for number, client in enumerate(fitting):
            stack.enter_context(client.lock(str(number), ttl=3600))
        with pytest.raises(LimitReached, match="streams_max") as raised:
            last.is_locked("db")
        assert set(raised.value.endpoints) == set(cluster.endpoints())
        assert cluster.wait_for_log(1, "a limit has refused a call")["limit"] == "streams_max"


@pytest.mark.slow
def test_doctor_advises_a_restart_when_the_manifest_is_large(tmp_path: Path) -> None:
    with processes.running(tmp_path, 1) as cluster:
        with (cluster.nodes[1].data / "store/MANIFEST-000000").open("wb") as sparse:
            sparse.truncate(MANIFEST_BYTES_MAX)
        cluster.wait_for_log(1, "node 1 has")
        findings = diagnose((StatusResult("", eventually(lambda: cluster.status(1))),))
        assert any("manifest" in each.what and each.do.startswith("Restart") for each in findings)
