"""The Go lockd's calls carry no request ID, so they cannot be retried. Planned maintenance must leave none in doubt."""

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
import pytest

from lockd_client import LockdClient
from lockd_client.proto.lockapi_pb2 import LockName, LockResult
from tests.cli.command import run
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.load import Load
from tests.support.tally import Tally

pytestmark = pytest.mark.slow

CALLERS = 16


@contextlib.contextmanager
def under_load(cluster: Cluster) -> Iterator[Load]:
    """Runs callers that each have a client and a lock of their own, and asserts that none of their calls fails."""

    def caller(client: LockdClient, name: str, _: Tally) -> None:
        assert client.Lock(name)
        assert client.Unlock(name)

    with contextlib.ExitStack() as stack:
        clients = {f"lock {each}": stack.enter_context(cluster.client(timeout=TIMEOUT_S)) for each in range(CALLERS)}
        with Load({name: partial(caller, client, name) for name, client in clients.items()}) as load:
            load.wait_for_progress()
            yield load
    assert load.failures == []


def test_stopping_a_node_causes_no_unknown_outcomes(tmp_path: Path) -> None:
    with running(tmp_path) as cluster, under_load(cluster) as load:
        assert cluster.stop(cluster.wait_for_leader()) == [0]
        load.wait_for_progress()


def test_removing_a_node_causes_no_unknown_outcomes(tmp_path: Path) -> None:
    with running(tmp_path) as cluster, under_load(cluster) as load:
        for _ in range(2):
            leader = cluster.wait_for_leader()
            removed = run(None, "member", "remove", str(leader), "--cluster", str(cluster.file))
            assert removed.exit_code == 0, removed.output
            assert cluster.wait_for_exit(leader) == 78
            load.wait_for_progress()


def test_a_node_whose_removal_is_refused_takes_calls_again(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:
        stays, down = cluster.others(cluster.wait_for_leader())
        cluster.kill(down)
        with cluster.client() as client:
            eventually(lambda: "is a member, and" not in client.change_member(down, lets_in=True).refused)
        removed = run(None, "member", "remove", str(stays), "--cluster", str(cluster.file))
        assert removed.exit_code == 1, removed.output
        with grpc.insecure_channel(cluster.nodes[stays].endpoint) as channel:
            lock = channel.unary_unary("/lockapi.Locking/Lock", LockName.SerializeToString, LockResult.FromString)
            assert lock(LockName(name="a"), timeout=TIMEOUT_S).success
        log = tmp_path / f"node{stays}.log"
        eventually(lambda: '"event": "member removed", "outcome": "refused"' in log.read_text())
