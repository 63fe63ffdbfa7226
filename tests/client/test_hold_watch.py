"""Checks that the watch behind `wanted` recovers when a node is silent, ends the watch or rejects it."""

import grpc
import pytest

from lockd_client import LockdClient
from lockd_client._engine import watch_cursor
from lockd_client._sync import hold_watch
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import eventually


class SilentNode(FakeNode):
    def Watch(self, request, context):
        self.seen.append(request)
        self.hang(context)
        yield from ()


class EndingNode(FakeNode):
    def Watch(self, request, context):
        self.seen.append(request)
        yield lockd_pb2.WatchResponse()


class RejectingNode(FakeNode):
    def Watch(self, request, context):
        Fail(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED")(context)
        yield from ()


def wait_for_requests(node: FakeNode, kind: type, count: int) -> None:
    """Holds a lock and watches for its waiters, until the node has received this many requests of a kind."""
    with LockdClient(node.endpoint) as client, client.lock("a", ttl=LONG_TTL_S) as lock:
        assert not lock.wanted.is_set()
        eventually(lambda: len(node.calls(kind)) >= count)


@pytest.mark.slow
def test_holder_watches_again_if_the_node_stays_silent(monkeypatch):
    monkeypatch.setattr(watch_cursor, "SILENCE_S", 0.05)
    with SilentNode() as node:
        wait_for_requests(node, lockd_pb2.WatchRequest, 2)


def test_holder_watches_again_if_the_node_ends_the_watch_without_an_error(monkeypatch):
    monkeypatch.setattr(watch_cursor, "SILENCE_S", 3600.0)
    with EndingNode() as node:
        wait_for_requests(node, lockd_pb2.WatchRequest, 2)


def test_holder_polls_for_waiters_while_the_node_rejects_the_watch(monkeypatch):
    monkeypatch.setattr(hold_watch, "POLL_S", 0.001)
    with RejectingNode() as node:
        wait_for_requests(node, lockd_pb2.CheckTokenRequest, 3)
