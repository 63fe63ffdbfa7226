"""Tests that an idle watch gets progress messages, and that a stalled node sends its watchers elsewhere."""

import asyncio

import grpc
import pytest

from lockd.raft.replica import Replica
from lockd.server.services import stall
from lockd.server.services import watch as module
from lockd_client.proto import lockd_pb2 as pb
from tests.gateway.web import serving
from tests.support.node import Node, Refusal, StreamClient, running


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUIET_S", 0.02)
    monkeypatch.setattr(stall, "STALLED_S", 0.02)


def with_progress(node: Node, prefix: str = "") -> StreamClient:
    return StreamClient(node.locks.Watch(pb.WatchRequest(prefix=prefix, progress=True)))


async def refusal(watch: StreamClient) -> Refusal:
    async with asyncio.timeout(60):
        while True:
            try:
                await watch.read()
            except Refusal as found:
                return found


async def test_watch_stream_sends_progress_notifications_only_on_request():
    async with running() as node, with_progress(node, "a") as asked, node.watch("a") as plain:
        assert (await asked.read()).progress
        assert not (await plain.read()).progress
        await node.lock("other")
        async with asyncio.timeout(60):
            while (message := await asked.read()).revision < 1:
                pass
        assert (list(message.events), message.progress) == ([], True)
        await node.lock("a")
        assert [event.revision for event in (await plain.read()).events] == [2]


async def test_leaderless_node_accepts_a_watch_stream_and_ends_it_with_a_no_leader_error():
    async with running(leads=False) as node, node.watch() as watch:
        assert (await watch.read()).revision == 0
        ended = await refusal(watch)
        assert (ended.code, ended.reason) == (grpc.StatusCode.UNAVAILABLE, "NO_LEADER")


async def test_hung_disk_ends_watch_streams_only_in_a_multi_node_cluster(monkeypatch: pytest.MonkeyPatch):
    async with running() as node, with_progress(node) as watch:
        monkeypatch.setattr(Replica, "writing_s", 60.0)
        for _ in range(5):
            await watch.read()
        with monkeypatch.context() as patch:
            patch.setattr(Replica, "others", frozenset({2, 3}))
            ended = await refusal(watch)
        assert (ended.code, ended.reason) == (grpc.StatusCode.UNAVAILABLE, "NO_ANSWER")
        assert "disk" in ended.message


@pytest.mark.slow
async def test_http_watch_stream_on_a_leaderless_node_ends_with_a_no_leader_event():
    async with serving(leads=False) as (http, _):
        text = (await http.get("/v1/watch")).text
        assert text.startswith("id: 0\n")
        assert "event: problem\n" in text
        assert '"reason": "NO_LEADER"' in text
