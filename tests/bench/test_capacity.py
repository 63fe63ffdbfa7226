"""Runs bench/capacity.py with a few clients, and checks that it prints its tables and cleans up."""

import shutil

import pytest

from tests.bench.output import printed, rows

pytestmark = [
    pytest.mark.needs("etcd"),
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed"),
]


@pytest.mark.parametrize(
    ("part", "titles"),
    [
        pytest.param("idle", ["locks kept", "elections"], marks=pytest.mark.long_bench),
        ("failover", ["locks held, according to the clients", "Raft term"]),
        pytest.param("frozen", ["locks held, according to the clients", "Raft term"], marks=pytest.mark.long_bench),
        pytest.param("waiting", ["places kept when a node freezes"], marks=pytest.mark.long_bench),
        pytest.param("breaks", ["healthy", "killed", "frozen"], marks=pytest.mark.long_bench),
        pytest.param("single", ["lockd, single calls", "etcd, 3 nodes"], marks=pytest.mark.long_bench),
    ],
)
def test_capacity_benchmark_prints_results_for_each_scenario(tmp_path, part, titles):
    few = ("--clients", "6", "--ttl", "3", "--rounds", "1")
    table = rows(printed("capacity", "--part", part, *few, "--folder", str(tmp_path)))
    assert all(table[title][0][0].isdigit() for title in titles), table
    assert list(tmp_path.iterdir()) == []
