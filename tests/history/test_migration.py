"""Tests that rows from an older release or from a peer end up as if this node had recorded them."""

from unittest.mock import patch

import pytest

from lockd.history import export, jobs, sorting
from lockd.history.backfill import PeerBehind
from lockd.history.records import DAY_MS, HEAD, HISTORY, MINUTE_MS, Head
from lockd.persistence.memory import MemoryView
from tests.history.recording import Node, Recording


def traffic(machine: Recording) -> None:
    machine.churn("shop/{}", 4)
    machine.incident("db/a", 100)
    machine.release(machine.hold("shop/a", "db/b"))


def contents(node: Node) -> object:
    holds = [(row.token, row.asked_ms, row.ended_ms) for row in node.notable() if row.token]
    return holds, node.totals(), sum(attempts for attempts, _ in node.refusals())


@pytest.mark.slow
def test_history_migration_survives_a_crash_after_every_write(monkeypatch):
    monkeypatch.setattr(jobs, "STEP_RECORDS", 3)
    monkeypatch.setattr(sorting, "BATCH_NAMES", 4)
    machine = Recording()
    traffic(machine)
    traffic(machine)
    node, crashes = Node(machine.state, machine.node.old_records()), 0
    while node.history.has_unsorted:
        crashes += node.run(sorting.sort(node.history), most=1)
        node.restart()
        node.check()
        assert node.page() == machine.node.page()
    assert crashes > 5
    assert contents(node) == contents(machine.node)


def test_migrated_history_of_uncontended_holds_is_kept_for_the_full_retention_period():
    machine = Recording()
    traffic(machine)
    node = Node(machine.state, machine.node.old_records(), routine_bytes=1)
    machine.nodes.append(node)
    node.sort()
    for days, rows in (29, machine.node.page().rows), (2, []):
        machine.sleep(days * DAY_MS)
        node.prune()
        assert node.page().rows == rows


def test_lock_history_that_an_older_lockd_downsampled_is_reported_as_incomplete():
    machine = Recording()
    traffic(machine)
    revision, clock_ms = machine.state.scalars.revision, machine.clock_ms
    traffic(machine)
    records = machine.node.old_records()
    records[HEAD] = Head.decoded(records[HEAD])._replace(unthinned_from=revision).encoded()
    node = Node(machine.state, records)
    node.sort()
    node.restart()
    assert node.unknown() == [(0, clock_ms, "missing")]


def test_history_rows_refetched_by_a_downgraded_node_are_not_counted_twice():
    machine = Recording()
    traffic(machine)
    machine.node.restart()
    before = dict(machine.node.view.scan(HISTORY))
    traffic(machine)
    node = Node(machine.state, before | machine.node.old_records())
    node.sort()
    assert contents(node) == contents(machine.node)
    assert node.unknown() == []


@pytest.mark.parametrize("routine_bytes", [1, 10**6])
@pytest.mark.parametrize("interrupted_after", [1, 3, 5])
def test_history_backfill_from_a_peer_counts_each_hold_once(monkeypatch, routine_bytes, interrupted_after):
    monkeypatch.setattr(export, "RECORDS_PER_CHUNK", 4)
    machine = Recording(routine_bytes=routine_bytes)
    peer, node = machine.node, Node(machine.state)
    machine.nodes.append(node)
    machine.hold("cron/hung")
    for phase in "before", "gap", "after":
        if phase == "after":
            node.history.restart_at(machine.state)
        machine.nodes = [peer] if phase == "gap" else [peer, node]
        machine.attempt("cron/hung")
        traffic(machine)
    peer.prune()
    node.fill_from(peer, interrupted_after)
    node.restart()
    assert [each.reason for each in node.unknown()] == ["missing"]
    node.fill_from(peer)
    node.sort()
    assert contents(node) == contents(peer)
    assert node.page("cron/").rows[0].refused == 3
    assert node.unknown() == []


def test_history_backfill_adds_the_wait_time_to_a_hold_that_has_already_ended():
    machine = Recording()
    first = machine.hold("a")
    machine.wait("a")
    machine.release(first, 700)
    machine.nodes.append(node := Node(machine.state))
    machine.release(first + 1)
    node.fill_from(machine.node)
    node.sort()
    assert contents(node) == contents(machine.node)


def test_history_backfill_tells_a_replaced_node_which_periods_were_pruned():
    machine = Recording(notable_bytes=1_000)
    for _ in range(4):
        traffic(machine)
        machine.sleep(2 * MINUTE_MS)
    machine.node.prune()
    node = Node(machine.state)
    node.fill_from(machine.node)
    assert node.unknown() == machine.node.unknown() != []


def test_history_backfill_from_a_lagging_peer_raises_peer_behind():
    machine = Recording()
    behind = Node(machine.state)
    traffic(machine)
    with pytest.raises(PeerBehind):
        Node(machine.state).fill_from(behind)


def test_number_of_store_scans_in_a_history_backfill_does_not_grow_with_the_rows():
    """Each scan would step over all the rows that were copied before it, which takes quadratic time in LevelDB."""

    def scans(rows: int) -> int:
        machine = Recording()
        machine.churn("shop/{}", rows)
        with patch.object(MemoryView, "scan", autospec=True, side_effect=MemoryView.scan) as scan:
            Node(machine.state).fill_from(machine.node)
        return scan.call_count

    assert scans(100) == scans(10)
