"""Tests which entries take effect, depending on their epoch, term and timestamp."""

import pytest
from msgspec.structs import replace

from lockd.machine.apply import counts
from lockd.machine.commands import Batch
from lockd.machine.outcomes import Answer, Applied, Granted, Passed, Refusal
from tests.machine.driver import Machine, barrier, cancel, ended, lock, outcomes, renew, whole


def test_new_state_machine_refuses_commands_before_the_first_leader_epoch():
    machine = Machine(epoch=0)  # BeginEpoch(0) is not greater than the epoch of an empty state
    assert machine.epoch == 0
    assert outcomes(machine.entry(lock("jobs"), at=10, epoch=1)) == [Refusal.STALE_EPOCH]


def test_begin_epoch_command_sets_the_leader_epoch_and_the_state_machine_version():
    machine = Machine(version=1)
    machine.begin(7, version=3)
    assert (machine.epoch, machine.state.scalars.version) == (7, 3)


def test_new_leader_epoch_changes_neither_the_cluster_clock_nor_any_held_lock(machine):
    machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=900)
    before = whole(machine.state)[1:]
    assert machine.begin(2) == Applied()
    assert machine.clock_ms == 900
    assert whole(machine.state)[1:] == before


@pytest.mark.parametrize(
    ("epoch", "append_term", "version"),
    [(5, 5, 1), (5, 4, 9), (5, 6, 9), (4, 4, 9), (4, 5, 9), (6, 5, 9), (6, 7, 9), (9, 5, 9)],
    ids=[
        "repeated",
        "repeated, appended before",
        "repeated, appended after",
        "older",
        "older, late",
        "appended before",
        "appended after",
        "far ahead",
    ],
)
def test_state_machine_ignores_a_new_leader_entry_that_is_repeated_stale_or_in_the_wrong_term(
    epoch, append_term, version
):
    machine = Machine(epoch=5)
    machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=900)
    before = whole(machine.state)
    assert machine.begin(epoch, version=version, append_term=append_term) == Applied()
    assert whole(machine.state) == before
    assert machine.changed == []


def test_upgrading_the_state_machine_version_under_the_same_leader_changes_no_other_state(machine):
    machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=900)
    before = machine.state.scalars
    rows = whole(machine.state)[1:]
    assert machine.begin(before.epoch, version=before.version + 1) == Applied()
    assert machine.state.scalars == replace(before, version=before.version + 1)
    assert whole(machine.state)[1:] == rows


def test_state_machine_version_never_decreases():
    machine = Machine(version=1)
    seen = []
    for epoch, version in enumerate((1, 3, 2, 3, 4, 1), start=2):
        machine.begin(epoch, version=version)
        seen.append(machine.state.scalars.version)
    assert seen == [1, 3, 3, 3, 4, 4]


@pytest.mark.parametrize(
    ("epoch", "append_term"),
    [(4, 4), (4, 5), (5, 6), (6, 6), (6, 5), (5, 4)],
    ids=["old", "old, late", "ours, late", "not begun", "not begun, early", "ours, early"],
)
def test_log_entry_with_the_wrong_leader_epoch_or_raft_term_changes_no_state(epoch, append_term):
    machine = Machine(epoch=5)
    token = machine.hold("jobs", ttl_ms=1_000)
    before = whole(machine.state)
    commands = lock("mail"), renew(token, 9_000), cancel(lock("mail")), barrier()
    applied = machine.entry(*commands, at=5_000, epoch=epoch, append_term=append_term)
    assert applied == Applied(tuple(Answer(command.call, Refusal.STALE_EPOCH) for command in commands))
    assert whole(machine.state) == before
    assert not counts(machine.state, Batch(epoch=epoch, stamp_ms=5_000), append_term)


def test_command_refused_for_a_stale_leader_epoch_can_be_retried_with_the_same_request_id(machine):
    """STALE_EPOCH is not recorded, so the node that received the command can retry it with the next leader."""
    machine.begin(2)
    ask = lock("jobs")
    machine.entry(ask, epoch=1)
    assert machine.run(ask) == Granted(1, 0)


def test_cluster_clock_equals_the_highest_timestamp_of_any_applied_log_entry(machine):
    for stamp_ms, clock_ms in ((100, 100), (99, 100), (100, 100), (101, 101), (0, 101)):
        machine.entry(at=stamp_ms)
        assert machine.clock_ms == clock_ms


def test_log_entry_that_changes_no_state_writes_nothing_to_the_state_store(machine):
    machine.entry(at=100)
    assert [change.table for change in machine.changed] == ["scalars"]
    assert outcomes(machine.entry(barrier(), at=100)) == [Passed()]
    assert machine.changed == []


def test_lease_keeps_its_deadline_across_leader_changes(machine):
    """Time without a leader is not counted: the new leader continues from the clock that it finds."""
    token = machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=600)
    machine.begin(2)
    machine.entry(at=900)
    machine.begin(3)
    assert ended(machine.entry(at=1_000)) == []
    assert ended(machine.entry(at=1_001)) == [token]


@pytest.mark.parametrize(("wait_ms", "session_ms"), [(1_500, 9_000), (9_000, 1_500)])
def test_leader_change_does_not_move_the_deadline_of_a_waiter_or_the_end_of_a_lock_delay(machine, wait_ms, session_ms):
    machine.hold("jobs", ttl_ms=500, lock_delay_ms=1_000)
    waiting = machine.wait("jobs", wait_ms=wait_ms, session=machine.session(session_ms))
    machine.entry(at=501)
    machine.begin(2)
    machine.entry(at=1_500)
    assert machine.waits(waiting)
    machine.entry(at=1_501)
    assert not machine.waits(waiting)
    assert list(machine.names()) == ["jobs"]
    machine.entry(at=1_502)
    assert list(machine.names()) == []


def test_new_leader_grants_no_lock_to_a_waiter_until_the_cluster_clock_advances(machine):
    """Nothing expires until the new leader advances the clock."""
    machine.hold("jobs", ttl_ms=500)
    waiting = machine.wait("jobs")
    machine.entry(at=500)
    assert machine.begin(2) == Applied()
    assert machine.waits(waiting)
    machine.entry(at=501)
    assert machine.last_answer(waiting) == Granted(2, 0, waited_ms=501)
