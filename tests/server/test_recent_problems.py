"""Tests that the checks of `lockd doctor` stop reporting a problem once it has passed."""

import pytest

from lockd.diagnosis.findings import limits
from lockd.metrics.writes import WriteMetrics
from lockd_client._rpc.status import status_of
from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import Refusal, running


async def test_cluster_diagnosis_reports_an_exceeded_limit_only_after_repeated_recent_refusals(monkeypatch):
    monkeypatch.setattr("lockd.serving.refusals.monotonic", lambda: 1000)
    async with running() as node:
        for problems in (0, 0, 1):
            with pytest.raises(Refusal):
                await node.lock("x" * 513)
            assert len(list(limits([status_of(await node.cluster.Status(pb.StatusRequest()))]))) == problems
        monkeypatch.setattr("lockd.serving.refusals.monotonic", lambda: 1300)
        status = status_of(await node.cluster.Status(pb.StatusRequest()))
        assert (list(limits([status])), status.refused) == ([], {"name_bytes": 3})


def test_slow_disk_write_expires_from_the_latency_metrics_of_an_idle_node(monkeypatch):
    writes = WriteMetrics()
    monkeypatch.setattr("lockd.metrics.writes.monotonic", lambda: 1000)
    writes.record([(4.0, {})])
    assert writes.longest_s == 4
    monkeypatch.setattr("lockd.metrics.writes.monotonic", lambda: 1060)
    assert writes.longest_s == 0
