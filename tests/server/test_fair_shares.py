"""Tests that a caller who takes everything that it can get still leaves capacity for another caller."""

from typing import Any

import pytest

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.server.credentials import ADMIN, AUTH, READER, bearer
from tests.support.node import Node, Refusal, StreamClient, running

pytestmark = pytest.mark.slow


async def opens(talk: StreamClient) -> bool:
    try:
        await talk.read()
    except Refusal as refusal:
        return refusal.reason != "LIMIT_REACHED"
    return True


async def test_streams_and_watches_of_one_caller_leave_room_for_others():
    async with running(auth=AUTH, streams_max=20, watchers_max=20) as node:

        def watch(secret: str) -> StreamClient:
            return StreamClient(node.locks.Watch(pb.WatchRequest(), metadata=bearer(secret)))

        async def stream(secret: str) -> StreamClient:
            talk = StreamClient(node.locks.Stream(metadata=bearer(secret)))
            await talk.send(pb.Operation(id=1, status=pb.StatusRequest()))
            return talk

        streams = [await stream(READER) for _ in range(20)]
        assert sum([await opens(talk) for talk in streams]) == 18
        watches = [watch(READER) for _ in range(20)]
        assert sum([await opens(talk) for talk in watches]) == 18
        assert await opens(await stream(ADMIN))
        assert await opens(watch(ADMIN))


async def test_caller_limits_apply_per_connection_when_auth_is_disabled():
    async with running(sessions_per_caller_max=20, records_per_caller_max=100) as node, node.connect() as channel:
        another = lockd_pb2_grpc.LockServiceStub(channel)
        for _ in range(20):
            await node.open_session()
        with pytest.raises(Refusal, match="sessions_per_caller_max: 20 of 20 are in use"):
            await node.open_session()
        assert (await another.OpenSession(pb.OpenSessionRequest(ttl_ms=10_000))).session_id
        assert await until_refused(node) == "records_per_caller_max"
        assert (await another.Lock(pb.LockRequest(name="mine"))).acquired


async def until_refused(node: Node) -> Any:
    for number in range(200):
        try:
            await node.lock(f"r{number}")
        except Refusal as refusal:
            return refusal.message.partition(":")[0]
    return None
