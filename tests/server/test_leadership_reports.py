"""Tests how slow disks, round trips and priorities reach operators."""

import time

from lockd.daemon.cpu_time import cpu_clock
from lockd.diagnosis.findings import priorities
from lockd.raft.replica import Replica
from lockd.raft.round_trips import RoundTrips
from lockd.raft.succession.disk_health import DiskHealth
from lockd_client._rpc.status import status_of
from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import running, running_with_http


def make_slow(replica):
    disk = replica._succession.disk
    for _ in range(8):
        disk.note_sync(0.2)
    disk.is_slow = True


async def test_node_reports_its_slow_disk_through_the_diagnose_rpc_and_to_streaming_clients():
    async with running() as node:
        make_slow(node.replica)
        diagnosis = await node.cluster.Diagnose(pb.DiagnoseRequest())
        assert any(each.what.startswith("node 1 has a slow disk: a sync takes") for each in diagnosis.findings)
        request = pb.StreamRequest(operations=[pb.Operation(id=1, status=pb.StatusRequest())])
        assert [response.slow_disk async for response in node.locks.Stream(iter([request]))] == [True]


async def test_slow_disk_appears_in_the_metrics():
    async with running_with_http() as (node, http):
        make_slow(node.replica)
        assert "lockd_raft_slow_disk 1.0" in (await http.get("/metrics")).text


async def test_slow_disk_without_a_faster_one_appears_in_the_diagnosis_and_the_metrics(monkeypatch):
    async with running_with_http() as (_, http):
        monkeypatch.setattr(DiskHealth, "sync_s", 2.0)
        diagnosis = (await http.get("/v1/diagnosis")).json()
        assert diagnosis["summary"].endswith("; all calls are slow")
        assert diagnosis["findings"][0]["what"] == "node 1 has a slow disk: a write takes 2.0s"
        assert "lockd_store_sync_seconds 2.0" in (await http.get("/metrics")).text


async def test_write_that_hangs_for_hours_appears_in_the_status_and_the_metrics(monkeypatch):
    async with running_with_http() as (node, http):
        monkeypatch.setattr(Replica, "writing_s", 7200.0)
        assert status_of(node.services.cluster.shared_status()).write_time > 3600
        assert "lockd_store_sync_seconds 7200.0" in (await http.get("/metrics")).text


async def test_round_trip_appears_in_the_status_and_the_metrics(monkeypatch):
    async with running_with_http(leads=False) as (node, http):
        monkeypatch.setattr(RoundTrips, "seconds", {2: 1.5})
        assert status_of(node.services.cluster.shared_status()).peers[0].round_trip == 1.5
        assert 'lockd_raft_peer_round_trip_seconds{peer="2"} 1.5' in (await http.get("/metrics")).text


def test_doctor_reports_leader_priorities_that_differ_between_cluster_files():
    statuses = [
        status_of(pb.StatusResponse(node_id=node, members=[pb.Member(node_id=1, address="a:1", priority=priority)]))
        for node, priority in ((1, 5), (2, 5), (3, 0))
    ]
    assert [finding.what for finding in priorities(statuses)] == [
        "node 1 has priority 5 in its own cluster.yml, but 0 in that of node 3"
    ]


def test_cpu_time_measurement_includes_run_queue_wait_if_the_kernel_reports_it(monkeypatch, tmp_path):
    monkeypatch.setattr("lockd.daemon.cpu_time.SCHEDULER_STATISTICS", tmp_path / "schedstat")
    monkeypatch.setattr(time, "process_time", lambda: 2.0)
    with cpu_clock() as clock:
        assert clock() == 2.0
    (tmp_path / "schedstat").write_text("1 3000000000 7\n")
    with cpu_clock() as clock:
        assert clock() == 5.0
