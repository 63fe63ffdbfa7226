"""Checks that a mixed cluster refuses a request with a key or runs it once, but never ignores the key."""

from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from lockd_client import Unsupported
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.data import wire_to
from tests.compatibility.released import as_released
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long("runs an older release")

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


def test_scheduled_job_runs_once_in_a_mixed_cluster_and_is_listed_after_the_upgrade(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    code, released = code_of("fbe5396d"), {3}
    daily = {"name": "a", "mode": pb.ONCE, "schedule": "@daily", "due_in_ms": 86_400_000, "ttl_ms": 600_000}
    with Cluster(tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        for leader in 1, 3:
            cluster.make_leader(leader)
            with wire_to(cluster, 1) as new, wire_to(cluster, 3) as old:
                key = f"under {leader}"
                token = new.ask("Lock", **daily, key=key).token
                assert new.ask("Renew", token=token, finished=True).lease_remaining_ms > 0
                assert new.ask("Unlock", token=token, unused=True).released
                assert (
                    new.ask("Unlock", token=new.ask("Lock", **daily, key=key).token, succeeded=True).run.attempts == 2
                )
                assert old.ask("Lock", **daily, key=key).outcome == pb.DONE
                assert old.ask("ListRuns").runs == new.ask("ListRuns").runs
                assert not new.ask("ListPeriodicJobs").jobs
                with pytest.raises(grpc.RpcError) as refusal:
                    new.ask("ForgetRun", prefix="a")
                assert refusal.value.code().name == "FAILED_PRECONDITION"
        with cluster.client(3) as client, pytest.raises(Unsupported):
            client.forget_runs("a")

        cluster.stop(3)
        released.clear()
        cluster.start(3)
        cluster.wait_until_healthy()
        with wire_to(cluster, 3) as wire:
            assert wire.ask("ForgetRun", prefix="a").count == 2
            assert wire.ask("Lock", **daily, key="upgraded").acquired
            assert [job.schedule for job in wire.ask("ListPeriodicJobs").jobs] == ["@daily"]
