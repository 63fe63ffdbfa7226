"""Tests tree locks: what they conflict with, their place in the arrival order, and how a freeze drains."""

import pytest

from lockd.machine import commands as c
from lockd.machine.outcomes import Deadlock, HeldByOther, NotHeld, OverQuota, Queued
from tests.machine.driver import (
    again,
    break_lock,
    call,
    granted,
    lock,
    request,
    shared,
    shared_tree,
    slots,
    tree,
    unlock,
    unlock_in,
)


@pytest.mark.parametrize(
    ("one", "other", "is_conflict"),
    [
        (tree("db/"), "db/1", True),
        (tree("db/"), shared("db/"), True),
        (tree("db"), "dbx", True),
        (tree("db/"), shared_tree("db/a/"), True),
        (shared_tree("db/"), tree("db/a/"), True),
        (shared_tree("db/"), slots("db/gpu", of=2), True),
        (tree("db/"), "db", False),
        (tree("db/a"), tree("db/b"), False),
        (shared_tree("db/"), shared("db/1"), False),
        (shared_tree("db/"), shared_tree("db/a/"), False),
    ],
)
def test_tree_lock_conflicts_do_not_depend_on_acquisition_order(machine, one, other, is_conflict):
    for first, second in (one, other), (other, one):
        token = machine.hold(first)
        outcome = machine.run(lock(second))
        assert isinstance(outcome, HeldByOther) == is_conflict
        machine.run(unlock(token), unlock(getattr(outcome, "token", 0)))


def test_while_a_tree_lock_waits_only_existing_holders_can_acquire_more_locks_under_its_prefix(machine):
    first = machine.hold("db/1", agent="p")
    freeze, newcomer = machine.wait(tree("db/")), machine.wait("db/2", agent="q")
    second = machine.hold("db/2", agent="p")
    machine.run(unlock(first), unlock(second))
    assert machine.waits(newcomer)
    machine.run(unlock(machine.last_answer(freeze).token))
    assert granted(machine.last_answer(newcomer))


def test_waiting_tree_lock_does_not_block_a_caller_that_already_holds_a_lock_in_that_tree(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.deadlock.CYCLE_SEARCH_MAX", 0)
    monkeypatch.setattr("lockd.machine.deadlock.CYCLE_SEARCH_MIN", 0)
    machine.hold("db/1", agent="p")
    machine.wait(tree("db/"))
    assert granted(machine.run(lock("db/2", agent="p")))


def test_waiter_that_bypasses_a_waiting_tree_lock_keeps_its_priority_after_a_restart(machine):
    machine.hold("db/1", agent="p")
    other = machine.hold("db/2", agent="q")
    machine.wait(tree("db/"))
    newcomer, passer = machine.wait("db/2", agent="r"), machine.wait("db/2", agent="p")
    assert [waiter.passes for waiter in machine.lock_state("db/2").waiters] == [0, 0, 1]
    machine.restart()
    machine.run(unlock(other))
    assert granted(machine.last_answer(passer))
    assert machine.waits(newcomer)


def test_waiter_bypasses_a_queued_tree_lock_request_that_it_indirectly_blocks(machine):
    machine.hold("db/1", agent="p")
    machine.wait(tree("db/"))
    machine.hold("a", agent="q")
    behind_the_freeze = machine.wait("db/2", agent="q")
    machine.wait("a", agent="p")
    assert granted(machine.last_answer(behind_the_freeze))


def test_waiting_for_a_tree_lock_above_ones_own_lock_is_a_deadlock(machine):
    machine.hold("db/1", agent="p")
    outcome = machine.run(lock(tree("db/"), agent="p", wait_ms=-1))
    assert isinstance(outcome, Deadlock)
    assert [link.name for link in outcome.cycle] == ["db/"]


def test_tree_lock_is_not_granted_in_the_same_log_entry_as_a_lock_beneath_it(machine):
    blocker = machine.hold(tree("db/"))
    first, second = machine.wait("db/1"), machine.wait(tree("db/"))
    machine.run(unlock(blocker))
    assert granted(machine.last_answer(first))
    assert machine.waits(second)


def test_tree_lock_waits_for_an_earlier_waiter_beneath_it(machine):
    blocker = machine.hold("a")
    earlier, later = machine.wait("a", "db/1"), machine.wait(tree("db/"))
    machine.run(unlock(blocker))
    assert granted(machine.last_answer(earlier))
    assert machine.waits(later)


def test_lock_delay_of_a_tree_lock_covers_every_name_beneath_it(machine):
    machine.run(break_lock(machine.hold(tree("db/"), lock_delay_ms=100)))
    waiter = machine.wait("db/1")
    assert machine.lock_state("db/1").delayed_until_ms == 100
    machine.entry(at=101)
    assert granted(machine.last_answer(waiter))


def test_tree_lock_holder_is_reported_as_the_holder_of_a_name_beneath_it(machine):
    token = machine.hold(tree("db/"), owner="ops")
    (refused,) = machine.run(lock("db/1")).conflict.holders
    assert (refused.name, refused.tree, refused.owner) == ("db/1", "db/", "ops")
    assert machine.holders("db/1") == (refused,)
    assert machine.run(c.CheckToken(call=call(), name="db/1", token=token)).is_current
    assert machine.run(lock("db/1", wait_ms=-1)) == Queued(0)


def test_refused_tree_lock_request_lists_at_most_32_conflicting_holders(machine):
    machine.entry(*[lock(f"db/{number:02}") for number in range(40)])
    refused = lock(tree("db/"))
    outcome = machine.run(refused)
    assert [holder.name for holder in outcome.conflict.holders] == [f"db/{number:02}" for number in range(32)]
    assert machine.run(again(refused)) == outcome


def test_lock_listing_begins_with_the_tree_locks_above_its_prefix(machine):
    for want in shared("db/a/1"), shared_tree("db/a/b/"), shared_tree("db/"), shared("db/"), shared_tree("x"):
        machine.hold(want)
    found, after = [], ""
    while page := machine.run(c.ListHolds(call=call(), prefix="db/a/", after=after, limit=1)):
        found += [(holder.name, holder.tree) for holder in page.holders]
        if not (after := page.next):
            break
    assert found == [("db/", "db/"), ("db/a/1", ""), ("db/a/b/", "db/a/b/")]


def test_holder_of_a_tree_lock_can_reentrantly_acquire_a_lock_within_that_tree(machine):
    session = machine.session()
    token = machine.hold(tree("db/"), session=session, agent="p")
    assert machine.hold("db/1", session=session, agent="p", reentrant=True) == token
    assert machine.run(unlock_in(session, "db/1", "p")).count == 1
    assert isinstance(machine.run(unlock_in(session, "db/1", "p")), NotHeld)
    assert isinstance(machine.run(unlock(token, name="db/1")), NotHeld)
    assert machine.run(unlock_in(session, "db/", "p")).count == 0


def test_refused_tree_lock_request_counts_the_waiters_that_block_it(machine):
    machine.hold("a")
    machine.wait("a", "db/1")
    assert machine.run(lock(tree("db/"))).conflict.waiters == 1


def test_tree_lock_and_multi_slot_semaphore_hold_each_count_once_against_a_quota(machine):
    machine.hold(tree("db/a/"))
    machine.run(
        c.SetQuota(call=call(), request=request(), prefix="db/", bounds=(c.QuotaLimit(c.QuotaResource.HOLDS, 2),))
    )
    machine.hold(slots("db/gpu", 3, of=4))
    assert isinstance(machine.run(lock(tree("db/b/"))), OverQuota)
