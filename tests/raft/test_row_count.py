"""Tests that a starting node notices a record that it did not write or has lost, and raises no false alarm."""

from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from lockd.machine.tables import Change
from lockd.raft import codec
from lockd.raft.safeguards import row_count
from tests.raft.cluster import Member, land
from tests.raft.safeguards import started
from tests.suites.simulation.taint import STRAY


def stop(member: Member) -> None:
    """Stops a node gracefully, so that it stores its state."""
    member.process.call(member.replica.stop)
    member.cluster.run(0.05)
    member.kill()


def add_record(member: Member) -> None:
    land(member.disk.records, dict([codec.encode_change(Change("registry", STRAY.id, STRAY))]))


def lose_lock(member: Member) -> None:
    for table in (b"h", b"r"):
        del member.disk.records[max(dict(member.disk.scan(codec.STATE + table)))]


def errors_at_start(member: Member) -> list[str]:
    with capture_logs() as logs:
        member.boot()
    return [line["event"] for line in logs if line["log_level"] == "error"]


@pytest.mark.parametrize("damage", [add_record, lose_lock])
def test_node_with_the_wrong_number_of_rows_is_quarantined_from_the_start_and_after_a_restart(damage):
    cluster = started()
    node = cluster.followers[0]
    cluster.isolate(node)
    stop(node)
    damage(node)
    (error,) = errors_at_start(node)
    assert "number of records" in error
    assert node.replica.is_quarantined

    cluster.run(0.1)
    node.kill()
    node.boot()
    assert node.replica.is_quarantined


def test_single_node_with_the_wrong_number_of_rows_logs_an_error_and_serves():
    cluster = started(1)
    node = cluster.leader
    stop(node)
    add_record(node)
    assert len(errors_at_start(node)) == 1
    cluster.do(range(10, 12))
    assert node.replica.divergence.is_trusted


def test_operator_is_told_to_empty_no_node_if_all_have_the_wrong_number_of_rows():
    cluster = started()
    for node in cluster.members.values():
        stop(node)
        add_record(node)
        node.boot()
    cluster.run(3.0)
    for node in cluster.members.values():
        (problem,) = node.replica.monitor.problems
        assert "Do not empty any node" in problem.message


def test_state_that_an_operator_has_accepted_stays_accepted_after_a_crash():
    cluster = started()
    node = cluster.followers[0]
    cluster.isolate(node)
    stop(node)
    add_record(node)
    node.boot()
    node.replica.divergence.resolve(node.id)
    cluster.run(0.1)
    node.kill()
    assert errors_at_start(node) == []
    assert not node.replica.is_quarantined


@pytest.mark.parametrize("was_rolled_back", [False, True])
def test_state_that_an_earlier_release_stored_raises_no_alarm(was_rolled_back):
    cluster = started()
    node = cluster.followers[0]
    outdated = node.disk.records[row_count.KEY]
    cluster.do(range(10, 15))
    stop(node)
    land(node.disk.records, {row_count.KEY: outdated if was_rolled_back else None})
    assert errors_at_start(node) == []
    assert not node.replica.is_quarantined


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("history_needs_write", [False, True])
def test_rows_are_counted_in_the_write_that_installs_a_snapshot(is_damaged, history_needs_write, monkeypatch):
    """If the history asks for a write, that includes the state and counts its rows again. A recorder need not ask."""
    cluster = started(compact_entries=8)
    node = cluster.followers[0]
    stop(node)
    cluster.do(range(10, 40))
    cluster.run(0.3)
    node.boot()
    if not history_needs_write:
        monkeypatch.setattr(node.replica.history, "restart_at", Mock())
    cluster.until(lambda: node.disk.journal.first > 20)
    node.kill()
    if is_damaged:
        add_record(node)
    node.boot()
    assert node.replica.is_quarantined is is_damaged
