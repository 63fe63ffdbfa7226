"""Tests what happens to the open calls of an access token that a reload takes away."""

from dataclasses import replace

import pytest

from lockd.config import Auth
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, READER, bearer
from tests.support.node import Refusal, StreamClient, running


async def test_reload_that_removes_an_access_token_ends_its_stream_and_its_watch(monkeypatch):
    async with (
        running(auth=AUTH) as node,
        StreamClient(node.locks.Stream(metadata=bearer(READER))) as stream,
        StreamClient(node.locks.Watch(pb.WatchRequest(), metadata=bearer(READER))) as watch,
        StreamClient(node.locks.Stream(metadata=bearer(ADMIN))) as other,
    ):
        await watch.read()
        for each in (stream, other):
            await each.send(pb.Operation(id=1, status=pb.StatusRequest()))
            await each.result()
        others = tuple(token for token in AUTH.tokens if token.role != "read")
        edited = replace(node.daemon._reload(), auth=Auth(tokens=others))
        monkeypatch.setattr(node.daemon, "_reload", lambda: edited)

        node.daemon._reload_config()

        for each in (stream, watch):
            with pytest.raises(Refusal, match="UNAUTHENTICATED"):
                await each.read()
        await other.send(pb.Operation(id=2, status=pb.StatusRequest()))
        assert (await other.result()).status.node_id == 1
