"""Checks how the benchmarks combine their measurements."""

from unittest.mock import Mock

from bench import loops
from bench.services import EtcdService
from bench.workers import Pair


async def test_etcd_gets_its_faster_placement_for_each_number_of_tasks(monkeypatch):
    rates = {(True, 1): 20, (False, 1): 10, (True, 64): 30, (False, 64): 40}

    async def measure(service, tasks, seconds, name_of):
        return loops.Window([Pair(0, 0)] * rates[service._only_leader, tasks], seconds, {})

    monkeypatch.setattr(loops, "measure", measure)
    etcd = EtcdService(Mock())
    rows = await loops.in_rounds([etcd], [1, 64], 2, 1.0, loops.own_names)
    assert rows[etcd.title, 1].rates == [20, 20]
    assert rows[etcd.title, 64].rates == [40, 40]
