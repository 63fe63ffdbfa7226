"""The Go lockd's calls carry no request id, so nobody can repeat them. Planned work on nodes leaves none in doubt."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from lockd_client.proto.lockapi_pb2 import LockName, LockResult
from tests.cli.command import run
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

CALLERS = 16
ROUNDS = 3
WITHIN_S = 60.0


@contextlib.contextmanager
def callers(cluster: Cluster) -> Iterator[Callable[[], None]]:
    """Each has a client and a lock of its own. Yields a function that waits until all have gone on, or one failed."""
    stop, rounds = threading.Event(), [0] * CALLERS

    def work(number: int) -> None:
        with cluster.client(timeout=WITHIN_S) as client:
            while not stop.is_set():
                assert client.Lock(f"lock {number}")
                assert client.Unlock(f"lock {number}")
                rounds[number] += 1

    def go_on() -> None:
        due = [each + ROUNDS for each in rounds]
        eventually(lambda: all(each.done() or rounds[at] >= due[at] for at, each in enumerate(working)), WITHIN_S)

    with ThreadPoolExecutor(CALLERS) as threads:
        working = [threads.submit(work, number) for number in range(CALLERS)]
        try:
            go_on()
            yield go_on
        finally:
            stop.set()
    assert [each.exception() for each in working] == [None] * CALLERS


def test_no_call_is_in_doubt_when_its_node_is_stopped(tmp_path: Path) -> None:
    with running(tmp_path) as cluster, callers(cluster) as go_on:
        assert cluster.stop(cluster.wait_for_leader()) == [0]
        go_on()


def test_no_call_is_in_doubt_when_its_node_is_removed(tmp_path: Path) -> None:
    with running(tmp_path) as cluster, callers(cluster) as go_on:
        for _ in range(2):
            leader = cluster.wait_for_leader()
            removed = run(None, "member", "remove", str(leader), "--cluster", str(cluster.file))
            assert removed.exit_code == 0, removed.output
            assert cluster.wait_for_exit(leader) == 78
            go_on()


def test_a_node_whose_removal_is_refused_takes_calls_again(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:
        stays, down = cluster.others(cluster.wait_for_leader())
        cluster.kill(down)
        with cluster.client() as client:
            eventually(lambda: "is a member, and" not in client.change_member(down, lets_in=True).refused, WITHIN_S)
        removed = run(None, "member", "remove", str(stays), "--cluster", str(cluster.file))
        assert removed.exit_code == 1, removed.output
        with grpc.insecure_channel(cluster.nodes[stays].endpoint) as channel:
            lock = channel.unary_unary("/lockapi.Locking/Lock", LockName.SerializeToString, LockResult.FromString)
            assert lock(LockName(name="a"), timeout=WITHIN_S).success
        assert '"event": "member removed", "outcome": "refused"' in (tmp_path / f"node{stays}.log").read_text()
