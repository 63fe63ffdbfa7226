"""Tests that a fork finds gRPC either idle or shut down, because anything in between can hang the process."""

import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from lockd_client._sync import grpc_shutdown
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run

pytestmark = pytest.mark.usefixtures("on_threads")
only_on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the threads of a process")

PROGRAM = """
    import os, threading

    during_forks = []
    os.register_at_fork(before=lambda: during_forks.append(look()))  # This runs after the client's hooks.

    from lockd_client import LockdClient
    from lockd_client._sync import forks, grpc_shutdown

    def fork():
        if (child := os.fork()) == 0:
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    """


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        node.state.events.append(lockd_pb2.Event(revision=1))
        yield node


@only_on_linux
@pytest.mark.slow
def test_fork_after_the_last_client_is_closed_waits_until_grpc_has_shut_down(node: FakeNode) -> None:
    script = """
    look = grpc_shutdown.has_grpc_threads
    forks.SETTLE_S = 0
    grpc_shutdown.SHUTDOWN_S = 600
    for _ in range(20):
        with LockdClient() as client:
            client.status()
            assert look()
        fork()
    print(set(during_forks))
    """
    assert run(PROGRAM + script, node) == "{False}\n"


@pytest.mark.slow
def test_fork_that_breaks_off_a_watch_leaves_a_channel_open(node: FakeNode) -> None:
    script = """
    def look():
        return client._transport.was_interrupted, len(forks._FORKS.open_channels._open)

    client = LockdClient()
    watch = client.watch(from_revision=1)
    next(watch)
    threading.Thread(target=next, args=(watch, None), daemon=True).start()
    while not any(was_interrupted for was_interrupted, _ in during_forks):
        fork()
    print(during_forks[-1])
    """
    assert run(PROGRAM + script, node) == "(True, 1)\n"


@pytest.mark.slow
def test_watch_that_no_thread_is_reading_keeps_its_call_during_a_fork(node: FakeNode) -> None:
    """A new call could find that the nodes have discarded the next events while the child was working."""
    script = """
    def look():
        return sum(pooled.calls for pooled in client._transport._channels._current.values())

    client = LockdClient()
    watch = client.watch(from_revision=1)
    next(watch)
    forks.STREAM_END_S = 600  # The client's other stream has time to end.
    fork()
    print(*during_forks)
    """
    assert run(PROGRAM + script, node) == "1\n"


class Channel:
    def close(self) -> None:
        pass


@pytest.mark.parametrize(
    ("is_last", "forked_at", "expected"),
    [(True, 0, 4), (True, 0.5, 2), (True, 1, 0), (False, 0, 0)],
    ids=["at-once", "soon", "later", "another-is-open"],
)
def test_fork_waits_for_a_shutdown_only_in_the_second_after_the_last_close(monkeypatch, is_last, forked_at, expected):
    """gRPC never shuts down if another library uses it."""
    times = [0.0]

    def still_running() -> bool:
        times.append(times[-1] + 0.25)
        return True

    monkeypatch.setattr(grpc_shutdown, "time", SimpleNamespace(monotonic=lambda: times[-1]))
    monkeypatch.setattr(grpc_shutdown, "has_grpc_threads", still_running)
    channels, closed, other = grpc_shutdown.OpenChannels(), Channel(), Channel()
    channels.add(closed)
    if not is_last:
        channels.add(other)
    channels.close(closed)

    times[:] = [forked_at]
    channels.wait_for_shutdown()
    assert len(times) - 1 == expected
