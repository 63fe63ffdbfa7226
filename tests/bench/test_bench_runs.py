"""Checks that the programs in bench/ run and print their tables. The figures themselves are not checked."""

import shutil
import subprocess
import sys

import pytest

from tests.bench.output import printed, rows
from tests.conventions.sources import ROOT

pytestmark = pytest.mark.slow

TITLES = [
    "Lock: grpc.aio echo",
    "Lock: leader of three",
    "Lock: a follower of three",
    "Lock: a single node",
    "Lock: leader of three, lockd_client",
    "Unlock: leader of three",
    "LevelDB, one synced write",
    "lockd's store, one write",
]


@pytest.mark.long("runs a benchmark")
def test_one_lock_benchmark_prints_its_table(tmp_path):
    text = printed("one_lock", "--rounds", "2", "--calls", "3", "--folder", str(tmp_path))
    table = rows(text)
    for title in TITLES:
        assert all(float(cell) > 0 for cell in table[title] if cell), text
    assert all(table["Lock: leader of three"]), "beside the echo and the synced write"
    assert "before: cores" in text
    assert "after: cores" in text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
def test_many_locks_benchmark_prints_its_table(tmp_path):
    few = ("--locks", "300", "--sessions", "20", "--rounds", "1", "--calls", "3", "--ttl", "3")
    text = printed("many_locks", *few, "--folder", str(tmp_path))
    table = rows(text)
    assert "bytes" in table["memory for each lock, by node"][0]
    assert table["another client's calls while they expire"][0].endswith(", 0 failed"), text
    assert table["delay of a waiter for the last of them, after its deadline"][0].endswith(" s"), text
    assert table["the leader's longest pause while a quota is set"][0].endswith(" ms"), text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
def test_backup_benchmark_backs_up_and_restores_a_generated_state(tmp_path):
    few = ("--locks", "300", "--rounds", "1", "--baseline", "HEAD", "--restore")
    text = printed("backups", *few, "--folder", str(tmp_path))
    assert rows(text)["this checkout"][-1] == "0", text
    assert "times as long as with HEAD" in text
    assert "lockd restore took" in text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
def test_busy_threads_benchmark_prints_its_table(tmp_path):
    text = printed("busy_threads", "--rounds", "1", "--seconds", "2", "--baseline", "HEAD", "--folder", str(tmp_path))
    assert float(rows(text)["gunicorn with 32 threads, saturated"][-1]) > 0, text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
@pytest.mark.skipif(not all(map(shutil.which, ("etcd", "etcdctl"))), reason="etcd or etcdctl is not installed")
def test_list_benchmark_runs_every_part_and_updates_the_result_tables(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("\n".join(f"<!-- bench/lists.py --part {part} -->\n<!-- end -->" for part in ("locks", "others")))
    few = ("--rows", "100", "--rounds", "1", "--seconds", "0.2", "--baseline", "HEAD")
    text = printed("lists", *few, "--page", str(page), "--folder", str(tmp_path))
    assert text.count("ratio of elapsed") == 8, text
    assert int(rows(text)["client.list(), baseline"][0]) > 0, text
    assert rows(page.read_text()).keys() >= {"`etcdctl get --prefix`", "`client.List()`", "`GET /v1/sessions`"}
    assert list(tmp_path.iterdir()) == [page]


def test_benchmark_refuses_a_count_of_zero():
    command = [sys.executable, "-m", "bench.one_lock", "--rounds", "0"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert run.returncode == 2
    assert "at least 1" in run.stderr


@pytest.mark.long_bench
def test_greedy_caller_benchmark_prints_results_for_each_workload(tmp_path):
    kinds = ("Lock on streams", "Lock, unary", "16 calls at once", "computes, calls nobody")
    few = ("--rounds", "1", "--calls", "3", *(part for kind in kinds for part in ("--kind", kind)))
    text = printed("greedy", *few, "--folder", str(tmp_path))
    table = rows(text)
    assert all(float(cell) > 0 for kind in kinds for cell in table[kind]), text
    assert "refused calls of the greedy caller" in text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
def test_job_array_benchmark_prints_results_for_each_locking_pattern(tmp_path):
    table = rows(printed("job_arrays", "--jobs", "60", "--no-targets", "--folder", str(tmp_path)))
    for shape in ("shared lock and slot", "two semaphores", "a name each"):
        assert int(table[f"{shape}: all"][2]) > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
@pytest.mark.linux
@pytest.mark.parametrize(("shape", "other"), [("innodb", "mysqldump"), ("sqlite-replaced", "sqlite3")])
def test_handover_benchmark_prints_a_ratio_to_the_commands(tmp_path, shape, other):
    table = rows(printed("handovers", "--shape", shape, "--scale", "0.002", "--rounds", "1", "--folder", str(tmp_path)))
    assert float(table[f"{shape}, {other}"][2]) > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long("runs a benchmark")
def test_reports_benchmark_prints_a_row_for_each_query(tmp_path):
    few = ("--holds", "300", "--rounds", "1", "--no-targets")
    table = rows(printed("reports", *few, "--nights", str(tmp_path)))
    for title in ("report", "timeline by lock", "timeline by owner", "activity"):
        assert float(table[title][1].split()[0]) >= 0
    assert len(list(tmp_path.glob("*/sizes.md"))) == 2


@pytest.mark.long_bench
@pytest.mark.skipif(
    not all(map(shutil.which, ("etcd", "redis-server"))), reason="etcd or redis-server is not installed"
)
def test_comparison_benchmark_updates_the_result_tables_in_a_markdown_file(tmp_path):
    page, state = tmp_path / "page.md", tmp_path / "state"
    state.mkdir()
    parts = ("processes", "tasks", "kills")
    page.write_text("\n".join(f"<!-- bench/compare.py --part {part} -->\nold\n<!-- end -->" for part in parts))
    few = ("--rounds", "1", "--seconds", "0.1", "--kills", "1", "--tasks-max", "4")
    chosen = [word for part in parts for word in ("--part", part)]
    output = printed("compare", *few, *chosen, "--checkout", str(ROOT), "--page", str(page), "--folder", str(state))
    assert "× the other checkout" in output
    text = page.read_text()
    assert "old" not in text
    table = rows(text)
    assert table.keys() >= {"one caller", "one lock with 64 waiters"}
    assert len(table["leader killed"]) == len(table["leader frozen"]) == 3
    assert table.keys() >= {"lockd, one client for all tasks", "lockd's Redis port"}
    assert list(state.iterdir()) == []


@pytest.mark.long_bench
def test_regression_benchmark_prints_a_ratio_for_each_shape_and_the_failover_times(tmp_path):
    shapes = ("own/shared/64", "tls/each/1", "one/shared/64", "one/processes/4", "redis/spread/1")
    chosen = [word for shape in shapes for word in ("--shape", shape)]
    few = ("--passes", "1", "--seconds", "0.01", "--kills", "1")  # Two rounds are too few to call a shape slower.
    table = rows(printed("regressions", *few, *chosen, "--folder", str(tmp_path)))
    assert all(float(table[shape][3]) > 0 for shape in shapes)
    assert table.keys() >= {"leader killed", "leader frozen"}
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
@pytest.mark.linux
def test_failover_benchmark_prints_a_ratio_for_each_fault_and_for_the_expiry(tmp_path):
    few = ("--rounds", "1", "--clusters", "1", "--leases", "300")
    table = rows(printed("failovers", *few, "--folder", str(tmp_path)))
    assert all(float(table[part][3]) > 0 for part in ("killed", "frozen", "cut-off", "hung-disk", "expiry"))
    for part in ("frozen", "cut-off", "hung-disk"):
        assert all(float(cell.split()[0]) >= 300 for cell in table[part][:2]), "the fault must cause an election"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long("runs a benchmark")
def test_startup_benchmark_prints_its_table(tmp_path):
    table = rows(printed("startup", "--rounds", "1", "--folder", str(tmp_path)))
    assert table["python -c pass"][1] == "1.00"
    assert all(float(cell) > 0 for cell in table["lockd run x -- true"])


@pytest.mark.long_bench
def test_startup_benchmark_compares_lockd_run_with_a_baseline():
    assert "times as long as with HEAD" in printed("startup", "--rounds", "1", "--baseline", "HEAD")


@pytest.mark.long_bench
def test_crontab_benchmark_prints_its_table():
    table = printed("crontab", "--jobs", "2", "--rounds", "1", "--idle-jobs", "2", "--seconds", "0.1")
    assert len(rows(table)) > 2
    assert "| snapshots so far | 0 " in table


@pytest.mark.long_bench
def test_budget_benchmark_prints_its_table():
    assert len(rows(printed("budget"))) > 2


@pytest.mark.long_bench
def test_overload_benchmark_prints_its_table(tmp_path):
    text = printed("overload", "--rounds", "1", "--seconds", "0.2", "--wait", "0.2", "--folder", str(tmp_path))
    table = rows(text)
    assert all(len(table[kind]) == 5 for kind in ("gRPC with ids", "gRPC without ids", "Python client")), text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long_bench
def test_overload_benchmark_compares_two_deadlines():
    text = printed("overload", "--rounds", "1", "--seconds", "0.2", "--wait", "0.2", "--long-deadline", "0.5")
    assert rows(text).keys() >= {"0.2 s", "0.5 s"}


@pytest.mark.long_bench
def test_frozen_leader_benchmark_prints_its_table():
    text = printed("frozen_leader", "--rounds", "1")
    assert all(float(cell) > 0 for cell in rows(text)["Python, full client"]), text


@pytest.mark.long_bench
@pytest.mark.linux
def test_handover_benchmark_prints_a_ratio_to_its_baseline():
    few = ("--shape", "sqlite-wal", "--scale", "0.002", "--rounds", "1", "--baseline", "HEAD")
    assert float(rows(printed("handovers", *few))["sqlite-wal, HEAD"][2]) > 0
