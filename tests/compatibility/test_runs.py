"""Checks that a cluster with a released node refuses requests with a key, and never grants them a plain lock."""

from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.data import wire_to
from tests.compatibility.released import as_released
from tests.support.cluster import Cluster

pytestmark = pytest.mark.slow

RELEASE = "aa2acb3"


def test_run_once_lock_requests_are_refused_until_the_last_node_is_upgraded(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    code, released = code_of(RELEASE), {3}
    with Cluster(tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        cluster.make_leader(1)
        for id, status in (1, "FAILED_PRECONDITION"), (2, "FAILED_PRECONDITION"), (3, "INVALID_ARGUMENT"):
            with wire_to(cluster, id) as wire:
                with pytest.raises(grpc.RpcError) as refusal:
                    wire.ask("Lock", name="a", mode=pb.ONCE, key="k")
                assert refusal.value.code().name == status
                assert wire.ask("Lock", name="a").token == id
                assert wire.ask("Unlock", token=id, succeeded=True).released

        cluster.stop(3)
        released.clear()
        cluster.start(3)
        cluster.wait_until_healthy()
        with wire_to(cluster, 3) as wire:
            token = wire.ask("Lock", name="a", mode=pb.ONCE, key="k").token
            run = wire.ask("Unlock", token=token, succeeded=True).run

        cluster.stop(3)
        released.add(3)
        cluster.start(3)
        assert cluster.wait_for_exit(3) != 0
        assert "upgrade this node" in cluster.logs().lower()
        with wire_to(cluster, cluster.wait_for_leader(1, 2)) as wire:
            done = wire.ask("Lock", name="a", mode=pb.ONCE, key="k")
            assert (done.outcome, done.run) == (pb.DONE, run)
