"""Tests that /metrics counts calls and lock events exactly."""

import asyncio
import hashlib
from typing import Any

import grpc
import pytest

from lockd.config import Auth, DeclaredToken
from lockd.daemon.node import Node
from lockd_client.proto import lockapi_pb2, lockapi_pb2_grpc, lockd_pb2_grpc
from lockd_client.proto import lockd_pb2 as pb
from tests.support.metrics import metrics, until
from tests.support.node import StreamClient, running_with_http

pytestmark = pytest.mark.slow

SECRET = "a" * 40
READER = DeclaredToken(name="reader", role="read", prefixes=("a/",), sha256=hashlib.sha256(SECRET.encode()).digest())


def connected(node: Node) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(f"127.0.0.1:{node.port}")


async def test_each_call_is_counted_once_on_every_transport():
    async with running_with_http(registered_max=1) as (node, http), connected(node) as channel:
        locks = lockd_pb2_grpc.LockServiceStub(channel)
        # one by one over gRPC
        token = (await locks.Lock(pb.LockRequest(name="a"))).token
        assert (await locks.Lock(pb.LockRequest(name="a"))).outcome == pb.HELD_BY_OTHER
        with pytest.raises(grpc.aio.AioRpcError, match="ttl_ms"):
            await locks.Lock(pb.LockRequest(name="a", ttl_ms=1))
        await locks.Unlock(pb.UnlockRequest(token=token))
        await locks.Unlock(pb.UnlockRequest(token=token))
        # the Go lockd's API
        locking = lockapi_pb2_grpc.LockingStub(channel)
        assert (await locking.Lock(lockapi_pb2.LockName(name="go"))).success
        assert not (await locking.Lock(lockapi_pb2.LockName(name="go"))).success
        # on a stream
        async with StreamClient(locks.Stream()) as talk:
            await talk.send(
                pb.Operation(id=1, lock=pb.LockRequest(name="b")),
                pb.Operation(id=2, lock=pb.LockRequest(name="c")),
                pb.Operation(id=3, lock=pb.LockRequest(name="b", ttl_ms=1)),
                pb.Operation(id=4, is_locked=pb.IsLockedRequest(name="b", consistency=pb.STALE)),
                pb.Operation(id=5, status=pb.StatusRequest()),
                pb.Operation(id=6),
            )
            await talk.results(6)
            assert (await metrics(http)).value("lockd_open_streams", method="Stream") == 1
        # over HTTP
        for name in ("d", "d", "e"):
            assert (await http.post("/v1/lock", json={"name": name})).status_code == 200
        assert (await http.post("/v1/lock", json={"name": "d", "ttlMs": 1})).status_code == 400
        for name, status in (("x", 200), ("y", 429)):
            answer = await http.post("/v1/registry", json={"kind": "CLIENT", "name": name})
            assert answer.status_code == status, answer.text

        found = await until(http, "lockd_open_streams", 0, method="Stream")
        assert found.by("lockd_calls_total", "method", "outcome") == {
            ("Lock", "GRANTED"): 1 + 2 + 2,
            ("Lock", "HELD_BY_OTHER"): 1 + 1,
            ("Lock", "INVALID_ARGUMENT"): 1 + 1 + 1,
            ("Unlock", "RELEASED"): 1,
            ("Unlock", "NOT_HELD"): 1,
            ("Locking.Lock", "OK"): 1,
            ("Locking.Lock", "NOT_DONE"): 1,
            ("IsLocked", "OK"): 1,
            ("Status", "OK"): 1,
            ("Stream", "INVALID_ARGUMENT"): 1,
            ("Stream", "LEFT"): 1,
            ("Register", "OK"): 1,
            ("Register", "LIMIT_REACHED"): 1,
        }
        assert found.by("lockd_limit_refusals_total", "limit") == {"registered_max": 1, "ttl_min_ms": 3}
        timed = found.by("lockd_call_duration_seconds_count", "method")
        assert (timed["Lock"], timed["Unlock"], timed["Register"]) == (5 + 2, 2, 1)


async def test_metrics_include_a_call_as_soon_as_it_is_answered(monkeypatch: pytest.MonkeyPatch):
    """A scrape includes the call without waiting for the node's periodic flush of its counters."""

    async with running_with_http() as (node, http), connected(node) as channel:
        monkeypatch.setattr(node.replica, "_run_periodic_work", lambda _now: None)
        writes = (await metrics(http)).value("lockd_store_write_duration_seconds_count")
        async with StreamClient(lockd_pb2_grpc.LockServiceStub(channel).Stream()) as talk:
            await talk.send(pb.Operation(id=1, lock=pb.LockRequest(name="a")))
            await talk.results(1)
            found = await metrics(http)
        assert found.value("lockd_call_duration_seconds_count", method="Lock") == 1
        assert found.value("lockd_lock_events_total", event="granted") == 1
        assert found.value("lockd_store_write_duration_seconds_count") > writes


async def test_metrics_count_calls_cancelled_by_the_client_under_a_separate_outcome_label():
    async with running_with_http() as (node, http), connected(node) as channel:
        locks = lockd_pb2_grpc.LockServiceStub(channel)
        await locks.Lock(pb.LockRequest(name="a"))
        waits: list[Any] = [
            locks.Lock(pb.LockRequest(name="a", wait_ms=-1)),
            asyncio.ensure_future(http.post("/v1/lock", json={"name": "a", "waitMs": -1})),
        ]
        async with StreamClient(locks.Stream()) as talk:
            await talk.send(pb.Operation(id=1, lock=pb.LockRequest(name="a", wait_ms=-1)))
            await until(http, "lockd_waiters", 3)
            for each in waits:
                each.cancel()
        found = await until(http, "lockd_calls_total", 3, method="Lock", outcome="LEFT")
        assert found.by("lockd_calls_total", "method", "outcome") == {
            ("Lock", "GRANTED"): 1,
            ("Lock", "LEFT"): 3,
            ("Stream", "LEFT"): 1,
        }


async def test_metrics_report_the_state_of_the_cluster():
    async with running_with_http() as (_, http):
        tokens = [(await http.post("/v1/lock", json={"name": name})).json()["token"] for name in "ab"]
        session = (await http.post("/v1/sessions", json={"ttlMs": 120_000})).json()["sessionId"]
        await http.post("/v1/lock", json={"name": "c", "sessionId": session})
        waits = asyncio.ensure_future(http.post("/v1/lock", json={"name": "a", "waitMs": 60_000}))
        found = await until(http, "lockd_waiters", 1)
        assert (found.value("lockd_locks_held"), found.value("lockd_sessions")) == (3, 1)
        assert found.value("lockd_ready") == found.value("lockd_raft_role", role="leader") == 1
        assert found.value("lockd_raft_leader_id") == 1
        applied = found.value("lockd_raft_applied_index")
        assert applied == found.value("lockd_raft_last_index") == found.value("lockd_raft_entry_size_bytes_count")
        assert found.value("lockd_store_write_duration_seconds_count") > 0
        assert found.value("process_resident_memory_bytes") > 0

        await http.post("/v1/unlock", json={"token": tokens[0]})
        assert (await waits).json()["acquired"]
        await http.delete(f"/v1/sessions/{session}")
        found = await metrics(http)
        assert found.by("lockd_lock_events_total", "event") == {"granted": 4, "waiting": 1, "released": 2}


async def test_metrics_require_a_token_when_auth_is_enabled():
    async with running_with_http(auth=Auth(tokens=(READER,))) as (_, http):
        assert (await http.get("/metrics")).status_code == 401
        assert (await http.get("/metrics", headers={"Authorization": "Bearer " + "b" * 40})).status_code == 401
        await metrics(http, {"Authorization": f"Bearer {SECRET}"})


async def test_metrics_endpoint_returns_openmetrics_if_the_accept_header_prefers_it():
    async with running_with_http() as (_, http):
        wanted = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2"
        answer = await http.get("/metrics", headers={"Accept": wanted})
        assert answer.headers["content-type"].startswith("application/openmetrics-text; version=1.0.0")
        assert answer.text.endswith("# EOF\n")
