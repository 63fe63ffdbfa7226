"""Tests what the history keeps when it reaches its limits."""

import asyncio
from itertools import product
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from lockd.history import filing, jobs
from lockd.history.maintenance import RETRY_DAMAGED_S, Maintenance
from lockd.history.pruning import Pruning
from lockd.history.records import DAY_MS, HISTORY, MINUTE_MS, WALL, notable_key
from tests.history.recording import Recording
from tests.machine.driver import cancel, tree


def kept(machine: Recording) -> set[int]:
    return {row.token for row in machine.node.page().rows}


def test_history_pruning_drops_only_the_uncontended_holds_of_the_busy_application(monkeypatch):
    monkeypatch.setattr(filing, "BLOCK_BYTES", 500)
    machine = Recording(routine_bytes=5_000)
    machine.churn("cron/report", 3)
    incident = machine.incident("shop/stock", 100)
    for _ in range(3):
        machine.churn("shop/order/{}", 100)
        machine.node.prune()
    assert {1, 2, 3, *incident, machine.state.scalars.last_token} < kept(machine)
    assert 3_000 < machine.node.history.summary.routine_bytes <= 5_000
    assert machine.node.totals("shop/") == (300, 1_500)
    assert machine.node.unknown() == []
    assert machine.node.page("cron/").complete_since_ms == 0 < machine.node.page("shop/").complete_since_ms


def test_history_pruning_reduces_old_uncontended_holds_to_totals_per_minute_and_prefix():
    machine = Recording()
    for count in 2, 3:
        machine.churn("shop/{}", count)
        machine.node.restart()
        machine.churn("shop/{}", count)
        machine.release(machine.hold("shop/a", "mail/b"))
        machine.sleep(MINUTE_MS)
    machine.sleep(7 * DAY_MS)
    machine.node.prune()
    assert kept(machine) == set()
    assert [(each.part, each.holds) for each in machine.node.blocks()] == [("", 1), ("", 1), ("shop/", 4), ("shop/", 6)]


def test_history_groups_numbered_lock_prefixes_to_leave_room_for_other_applications():
    machine = Recording(parts=4)
    machine.churn("user{}/cart", 20)
    for name in "cron/a", "mail/a", "shop/a":
        machine.churn(name, 1)
    holds = {block.part: block.holds for block in machine.node.blocks()}
    assert holds == {"user0/": 1, "user1/": 1, "user": 18, "cron/": 1, "": 2}


@pytest.mark.parametrize("pattern", ["{}/cart", "{}:order:17", "{}-cart", "{}17/cart"])
def test_per_user_lock_prefixes_do_not_evict_the_history_of_a_later_application(pattern):
    machine = Recording(parts=32, routine_bytes=5_000)
    for number, letters in enumerate(product("cmnor", repeat=3)):
        machine.churn(pattern.format("".join(letters)), 1)
        if number == 50:
            machine.node.restart()
            machine.churn("cron/backup", 1)
    machine.node.prune()
    assert len(machine.node.page("cron/").rows) == 1
    assert len(kept(machine)) < machine.node.totals()[0] == 126


@pytest.mark.parametrize("damage", [{WALL: b"bad"}, {notable_key(0, 1): b"bad"}], ids=["key", "value"])
def test_history_background_job_logs_a_damaged_record_and_retries_later(damage):
    machine = Recording(notable_bytes=1)
    machine.incident("db/orders", 100)
    machine.sleep(31 * DAY_MS)
    machine.incident("db/orders", 100)
    machine.node.history.put(damage)
    machine.node.restart()
    maintenance = Maintenance(machine.node.history, Mock(), Mock(), lambda: None)
    with capture_logs() as logs:
        job = maintenance.next_job(0, set())
        assert job is not None
        asyncio.run(job)
    assert [each["event"] for each in logs] == ["history not maintained"]
    assert maintenance.next_job(60, set()) is None
    retry = maintenance.next_job(60 + RETRY_DAMAGED_S, set())
    assert retry is not None
    retry.close()


def test_history_over_its_size_limit_drops_the_shortest_lock_waits_and_reports_the_gaps():
    machine, incidents, starts = Recording(notable_bytes=1_200), {}, {}
    for wait_ms in 9_000, 100, 5_000, 300, 200:
        starts[wait_ms] = machine.clock_ms
        incidents[wait_ms] = machine.incident("db/orders", wait_ms)
        machine.sleep(2 * MINUTE_MS)
    machine.node.prune()
    assert kept(machine) == incidents[9_000] | incidents[5_000]
    assert machine.node.unknown("db/") == [(starts[ms], starts[ms] + ms + 10, "dropped") for ms in (100, 300, 200)]
    assert machine.node.unknown("shop/") == []


def test_history_pruning_keeps_the_locks_that_caused_a_long_wait_for_a_tree_lock():
    machine = Recording(notable_bytes=2_000)
    first, second = machine.hold("db/a"), machine.hold("db/b")
    machine.wait(tree("db/"))
    machine.release(first)
    machine.release(second, 9_000)
    machine.release(second + 1)
    for _ in range(10):
        machine.incident("db/a", 50)
    machine.node.prune()
    assert machine.node.unknown()
    assert {first, second, second + 1} < kept(machine)


def test_contention_history_of_a_busy_application_does_not_evict_that_of_a_quiet_one():
    machine = Recording(notable_bytes=4_000)
    quiet = machine.incident("cron/report", 10)
    for _ in range(30):
        machine.incident("shop/stock", 5_000)
    machine.node.prune()
    assert quiet < kept(machine)
    assert machine.node.history.summary.notable_bytes <= 4_000


def test_history_pruning_keeps_an_ongoing_contention_incident_despite_worse_finished_ones():
    machine = Recording(notable_bytes=2_000)
    machine.hold("db/hung")
    machine.run(cancel(machine.wait("db/hung")))
    for _ in range(10):
        machine.incident("db/orders", MINUTE_MS)
    machine.node.prune()
    assert len(machine.node.page("db/hung").rows) == 2


@pytest.mark.parametrize("other_wait_ms", [1, MINUTE_MS])
def test_history_pruning_drops_the_oldest_rows_of_a_continuously_contended_lock(other_wait_ms):
    machine = Recording(notable_bytes=4_000)
    other = machine.incident("queue", other_wait_ms)
    first = machine.hold("queue")
    for token in range(first, 100):
        machine.wait("queue")
        machine.release(token)
    machine.node.prune()
    oldest = min(kept(machine) - other)
    assert 60 < oldest < 90
    assert kept(machine) == {*other, *range(oldest, 101)}


def test_history_pruning_keeps_a_severe_contention_incident_over_many_small_ones():
    machine = Recording(notable_bytes=10_000)
    large = machine.incident("db/orders", MINUTE_MS, waiters=45)
    for _ in range(20):
        machine.incident("web/a", 1)
    machine.node.prune()
    assert large < kept(machine)
    assert machine.node.unknown("web/")


def test_pruning_lock_history_does_not_mark_the_history_of_an_unrelated_prefix_as_incomplete():
    machine = Recording(routine_bytes=0)
    machine.release(machine.hold("accounts/1", "orders/1"))
    machine.churn("c{}f3", 2)
    machine.node.prune()
    assert machine.node.page("cron/").complete_since_ms == 0 < machine.node.page("orders/").complete_since_ms


def test_lock_history_is_empty_after_the_longest_retention_period():
    machine = Recording(notable_bytes=1_000)
    machine.churn("shop/{}", 3)
    for _ in range(4):
        machine.incident("db/orders", 100)
    token = machine.hold("cron/a", "cron/b")
    machine.attempt("cron/a")
    machine.fail_over(9_000)
    machine.release(token, DAY_MS // 2)
    machine.node.prune()
    machine.sleep(31 * DAY_MS)
    machine.node.prune()
    assert {key[:3] for key, _ in machine.node.view.scan(HISTORY)} == {b"p/h", b"p/i", b"p/c", b"p/o"}
    assert machine.node.history.summary.parts == {}
    assert machine.node.unknown() == [(0, machine.clock_ms - 30 * DAY_MS, "expired")]


def test_history_pruning_uses_small_writes_and_can_be_interrupted_after_each(monkeypatch):
    monkeypatch.setattr(filing, "BLOCK_BYTES", 200)
    monkeypatch.setattr(jobs, "STEP_RECORDS", 20)
    machine = Recording(routine_bytes=500, notable_bytes=1_000)
    machine.churn("shop/{}", 60)
    node, incidents, writes = machine.node, [machine.incident("db/a", 50) for _ in range(10)], 0
    while node.run(Pruning(node.history).changes(), most=1):
        writes += 1
        assert node.write_sizes[0] < 40
        node.restart()
        node.check()
        tokens = kept(machine)
        assert all(each <= tokens or not each & tokens for each in incidents)
        assert node.totals() == (60, 300)
    assert writes > 5
