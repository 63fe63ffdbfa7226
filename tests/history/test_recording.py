"""Tests which rows are notable, and how refusals and outages are recorded."""

import pytest

from lockd.history import reading
from lockd.history.contention import EXAMINED_MAX
from lockd.history.coverage import Calendar, outages
from lockd.history.records import DAY_MS, MINUTE_MS
from lockd.history.summary import Summary
from lockd.history.view import HistoryView
from lockd.machine.commands import Mode
from lockd.raft.leader_term import UNUSED_ENTRY_MS
from tests.history.recording import START_UNIX_MS, Node, Recording
from tests.machine.driver import break_lock, cancel, convert, lock, shared, shared_tree, slots, tree
from tests.raft.cluster import Cluster

CONFLICTS = [
    ("db/a", "db/a"),
    (shared("db/a"), "db/a"),
    (tree("db/"), shared("db/a")),
    ("db/a", shared_tree("d")),
    (slots("gpu", of=1), slots("gpu", of=1)),
]


@pytest.fixture
def machine() -> Recording:
    return Recording()


def notable_holds(machine: Recording) -> set[int]:
    return {row.token for row in machine.node.notable() if row.token}


def test_history_marks_long_expired_and_broken_holds_for_longer_retention(machine):
    machine.release(machine.hold("short"), 9_999)
    machine.release(long := machine.hold("long"), 10_000)
    expired = machine.hold("expired", ttl_ms=10)
    machine.run(break_lock(broken := machine.hold("broken")))
    machine.sleep(20)
    assert notable_holds(machine) == {long, expired, broken}
    assert machine.node.totals() == (1, 9_999)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("held", "wanted"), CONFLICTS)
def test_history_marks_a_contended_hold_for_longer_retention_even_if_its_waiter_has_left(
    machine, held, wanted, restarts
):
    culprit, bystander = machine.hold(held), machine.hold("other")
    machine.entry(cancel(machine.wait(wanted)), at=100)
    if restarts:
        machine.node.restart()
    machine.release(culprit, 9_000)
    machine.release(bystander)
    machine.release(machine.hold(held))
    machine.node.sort()
    assert notable_holds(machine) == {culprit}


@pytest.mark.parametrize(("held", "wanted"), CONFLICTS)
def test_history_of_a_refused_lock_request_names_the_blocking_hold(machine, held, wanted):
    culprit = machine.hold(held)
    machine.hold(shared("bystander"))
    machine.attempt(wanted, shared("bystander"))
    assert machine.node.refusals() == [(1, (culprit,))]
    machine.release(culprit)
    assert notable_holds(machine) == {culprit}


def test_history_of_a_request_refused_behind_a_waiter_names_the_hold_blocking_that_waiter(machine):
    culprit = machine.hold("db/a")
    machine.wait(tree("db/"))
    machine.attempt("db/b")
    assert machine.node.refusals() == [(1, (culprit,))]


def test_history_blames_no_holder_for_a_request_refused_during_a_lock_delay(machine):
    machine.run(break_lock(machine.hold("a", lock_delay_ms=1_000)))
    machine.attempt("a")
    assert machine.node.refusals() == [(1, ())]


def test_history_of_a_refused_lock_upgrade_names_only_the_other_reader(machine):
    own, other = machine.hold("a", mode=Mode.SHARED), machine.hold("a", mode=Mode.SHARED)
    machine.run(convert(own, "a"))
    assert machine.node.refusals() == [(1, (other,))]


def test_history_does_not_count_the_retry_of_a_refused_lock_request_again(machine):
    token, first = machine.hold("a"), lock("a")
    machine.run(first, lock("a", req=first.request))
    assert machine.node.refusals() == [(1, (token,))]


def test_polling_a_held_lock_adds_one_history_row_per_minute(machine):
    token = machine.hold("a")
    for number in range(120):
        machine.attempt("a", owner=f"cron:{number}")
        machine.sleep(995)
        machine.node.check()
    assert machine.node.refusals() == [(60, (token,))] * 2


def test_history_count_of_refused_lock_requests_survives_a_restart(machine):
    token = machine.hold("a")
    machine.attempt("a")
    machine.node.restart()
    machine.run(lock("a"))
    assert machine.node.refusals() == [(2, (token,))]
    assert [row.refused for row in machine.node.page().rows] == [2]
    machine.release(token)
    assert [row.refused for row in machine.node.page().rows] == [2]


def test_history_time_range_query_includes_overlapping_holds_and_skips_later_ones(machine):
    long, early = machine.hold("long"), machine.incident("a", 100)
    machine.sleep(2 * MINUTE_MS)
    machine.incident("a", 100)
    machine.release(long, DAY_MS)
    assert {row and row.token for row in reading.notable(machine.node.view, 0, 1_000)} == {long, *early}


@pytest.mark.parametrize(
    ("name", "part"),
    [("shop/order/7", "shop/"), ("/app/x", "/app/"), ("cache:a", "cache:"), ("order-7", "order"), ("fe09-1c", "")],
)
def test_history_groups_a_lock_name_by_its_first_segment(name, part):
    assert Summary().part_of(name, 8) == part


# -- outages


def test_history_includes_a_cluster_outage_in_lock_wait_and_hold_times(machine):
    first, bystander = machine.hold("a"), machine.hold("b")
    machine.wait("a")
    machine.sleep(999)
    machine.fail_over(20_000)
    machine.release(first, 600)
    machine.release(bystander)
    assert [(each.duration_ms, each.is_certain) for each in outages(machine.node.view)] == [(20_000, True)]
    assert [(row.waited_ms, row.outage_ms) for row in machine.node.page("a").rows] == [(21_600, 0), (0, 20_000)]
    assert bystander in notable_holds(machine)


def test_quick_leader_change_is_not_recorded_as_an_outage(machine):
    machine.fail_over(450)
    assert outages(machine.node.view) == []


def test_leader_wall_clock_jump_is_recorded_as_an_unconfirmed_outage(machine):
    machine.hold("a")
    machine.wall_offset_ms += MINUTE_MS
    machine.sleep(5)
    assert [each.is_certain for each in outages(machine.node.view)] == [False]
    assert machine.node.page().rows[0].outage_ms == 0


@pytest.mark.parametrize("error_ms", [DAY_MS, -DAY_MS])
def test_leader_with_a_wrong_clock_causes_no_false_outage_or_shifted_times_in_the_lock_history(machine, error_ms):
    machine.sleep(10 * MINUTE_MS)
    machine.fail_over(error_ms)
    machine.sleep(MINUTE_MS)
    machine.fail_over(-error_ms)
    machine.sleep(10 * MINUTE_MS)
    machine.fail_over(20_000)
    calendar, times = Calendar(machine.node.view, 0), [5 * MINUTE_MS, 15 * MINUTE_MS]
    assert [calendar.clock_ms(START_UNIX_MS + each) for each in times] == times
    assert [each.duration_ms for each in outages(machine.node.view)] == [20_000]


def test_outage_in_history_written_by_an_older_lockd_is_reported_as_unconfirmed(machine):
    machine.fail_over(20_000)
    upgraded = Node(machine.state, machine.node.old_records())
    assert [(each.duration_ms, each.is_certain) for each in outages(upgraded.view)] == [(20_000, False)]


@pytest.mark.slow
def test_recorded_outage_duration_excludes_the_idle_time_before_the_node_crashed():
    cluster = Cluster(1)
    member = cluster.leader
    cluster.run(32.0)
    member.kill()
    cluster.run(20.0)
    member.boot()
    cluster.run(1.0)
    with HistoryView(member.replica.history) as view:
        (outage,) = outages(view)
    assert outage.is_certain
    assert 20_000 <= outage.duration_ms <= 20_000 + UNUSED_ENTRY_MS


@pytest.mark.parametrize(("names", "is_notable"), [(EXAMINED_MAX, False), (EXAMINED_MAX + 1, True)])
def test_lock_history_treats_a_tree_lock_as_contended_if_there_are_too_many_names_to_check(names, is_notable):
    machine = Recording()
    earlier = machine.hold(tree("db/"))
    for number in range(names):
        machine.attempt(f"db/{number}")
    machine.release(earlier)
    token = machine.hold(tree("db/"))
    machine.release(token)
    assert (token in {row.token for row in machine.node.notable()}) == is_notable
