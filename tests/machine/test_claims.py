"""Tests waiters without a request ID, which are granted only when their node claims the lock."""

from typing import Any

import pytest
from msgspec.structs import replace

from lockd.machine.commands import GENERATED_DIGEST, Acquire
from lockd.machine.constants import CLAIM_WITHIN_MS, NODE_LEASE_MS
from lockd.machine.outcomes import Granted, HeldByOther, Queued, TimedOut, Withdrawn
from lockd.machine.queries import may_hold_up_others
from lockd.machine.versions import BUSY_LOCKS, CLAIMS, SESSION_WITHDRAWALS
from tests.machine.driver import (
    FOREVER,
    SHARED,
    Machine,
    Wanted,
    call,
    granted,
    lock,
    open_node,
    request,
    shared,
    slots,
    tree,
    unlock,
    withdraw,
)

OFFER = Queued(0, is_offered=True)


def wait_without_id(machine: Machine, wanted: Wanted = "jobs", **how: Any) -> Acquire:
    return machine.wait(wanted, req=request(asked=GENERATED_DIGEST), **how)


def test_waiter_is_granted_when_its_node_claims_the_offered_lock(machine):
    token = machine.hold("jobs")
    ask = wait_without_id(machine, ttl_ms=5_000)
    machine.run(unlock(token), at=1_000)
    assert machine.last_answer(ask) == OFFER
    assert machine.tokens("jobs") == []
    machine.restart()
    assert machine.run(ask, at=1_200) == Granted(2, 5_000, waited_ms=1_200)


def test_offered_waiter_keeps_later_requests_out(machine):
    token = machine.hold("jobs")
    wait_without_id(machine)
    behind = machine.wait("jobs")
    machine.run(unlock(token))
    assert machine.waits(behind)
    assert isinstance(machine.run(lock("jobs")), HeldByOther)


@pytest.mark.parametrize("in_session", [False, True])
def test_lock_passes_over_the_waiter_of_a_failed_node_when_the_nodes_lease_ends(machine, in_session):
    machine.run(open_node(4, 40))
    token = machine.hold("jobs")
    ask = wait_without_id(machine, call=call(4, 40), session=machine.session(FOREVER) if in_session else 0)
    behind = machine.wait("jobs")
    machine.run(unlock(token))
    machine.entry(at=NODE_LEASE_MS + 1)
    assert machine.answers[ask.call] == [Queued(0), OFFER, Withdrawn()]
    assert machine.last_answer(behind) == Granted(token + 1, 0, waited_ms=NODE_LEASE_MS + 1)


def test_waiter_in_a_session_is_withdrawn_with_its_call(machine):
    machine.hold("jobs")
    ask = wait_without_id(machine, session=machine.session())
    machine.run(withdraw(ask))
    assert machine.last_answer(ask) == Withdrawn()


@pytest.mark.parametrize(("version", "holds"), [(CLAIMS, 1), (SESSION_WITHDRAWALS, 0)])
def test_undelivered_grant_in_a_session_is_withdrawn_from_version_12(version, holds):
    machine = Machine(version=version)
    token = machine.hold("jobs")
    ask = wait_without_id(machine, session=machine.session())
    machine.entry(unlock(token), ask, withdraw(ask))
    assert len(machine.tokens("jobs")) == holds


def enter_twice(machine: Machine) -> list[Acquire]:
    how: dict[str, Any] = {"session": machine.session(), "agent": "main", "reentrant": True}
    asks = [lock("jobs", req=request(asked=GENERATED_DIGEST), **how) for _ in range(2)]
    machine.entry(*asks)
    return asks


@pytest.mark.parametrize("failed", [0, 1])
def test_withdrawal_leaves_the_count_of_a_reentered_lock_to_its_holder(machine, failed):
    asks = enter_twice(machine)
    machine.entry(withdraw(asks[failed]), unlock(1))
    assert machine.tokens("jobs") == [1]


@pytest.mark.parametrize("failed", [0, 1])
def test_withdrawal_leaves_a_reentrant_lock_whose_holder_may_have_undone_the_failed_call(machine, failed):
    asks = enter_twice(machine)
    machine.entry(unlock(1), withdraw(asks[failed]))
    assert machine.tokens("jobs") == [1]


@pytest.mark.parametrize("wanted", ["db/a", shared("db/a"), slots("db/a", of=1), tree("db/")])
@pytest.mark.parametrize(("version", "outcome"), [(CLAIMS, TimedOut), (BUSY_LOCKS, Granted)])
def test_offer_at_the_end_of_a_wait_can_be_claimed_from_version_12(wanted, version, outcome):
    machine = Machine(version=version)
    token = machine.hold("db/a")
    ask = wait_without_id(machine, wanted, wait_ms=1_000)
    machine.run(unlock(token), at=1_000)
    machine.entry(at=1_001)
    machine.restart()
    assert isinstance(machine.run(ask, at=1_000 + CLAIM_WITHIN_MS), outcome)


@pytest.mark.parametrize(("wait_ms", "ends_ms"), [(1_000, CLAIM_WITHIN_MS), (5_000, 5_000)])
def test_unclaimed_offer_times_out_and_the_lock_passes_on(machine, wait_ms, ends_ms):
    token = machine.hold("jobs")
    ask = wait_without_id(machine, wait_ms=wait_ms)
    behind = machine.wait("jobs")
    machine.run(unlock(token))
    machine.entry(at=ends_ms)
    assert machine.waits(ask)
    machine.entry(at=ends_ms + 1)
    assert isinstance(machine.last_answer(ask), TimedOut)
    assert granted(machine.last_answer(behind))


@pytest.mark.parametrize(("version", "outcome"), [(CLAIMS, TimedOut), (BUSY_LOCKS, Granted)])
def test_backlog_does_not_make_an_unblocked_waiter_time_out_from_version_12(monkeypatch, version, outcome):
    monkeypatch.setattr("lockd.machine.transaction.STEPS_PER_ENTRY", 1)
    machine = Machine(version=version)
    token = machine.hold("jobs")
    readers = [wait_without_id(machine, mode=SHARED, wait_ms=1_000) for _ in range(5)]
    machine.run(unlock(token), at=1_000)
    machine.entry(at=1_001)
    machine.entry(*readers)
    assert {type(machine.last_answer(reader)) for reader in readers} == {outcome}


def test_call_near_its_deadline_leaves_the_queue_but_keeps_an_offer_or_a_grant(machine):
    token = machine.hold("jobs")
    first = wait_without_id(machine)
    second = wait_without_id(machine)
    withdrawals = [replace(withdraw(ask), unless_served=True) for ask in (first, second)]
    machine.entry(unlock(token), *withdrawals, first, *withdrawals)
    assert granted(machine.last_answer(first))
    assert machine.last_answer(second) == Withdrawn()
    assert machine.tokens("jobs") == [token + 1]


def test_lock_state_names_the_node_that_has_an_offer(machine):
    machine.run(open_node(4, 40))
    token = machine.hold("jobs")
    wait_without_id(machine, call=call(4, 40))
    wait_without_id(machine)
    machine.run(unlock(token))
    assert [waiter.offered_to_node for waiter in machine.lock_state("jobs").waiters] == [4, 0]


def test_unclaimed_offer_does_not_hold_up_another_reader(machine):
    token = machine.hold("jobs")
    wait_without_id(machine, mode=SHARED)
    reader = machine.wait("jobs", mode=SHARED)
    machine.run(unlock(token))
    assert granted(machine.last_answer(reader))


def test_offered_waiter_keeps_its_slot_while_a_later_one_is_granted(machine):
    token = machine.hold(slots("gpu", 2, of=2))
    ask = wait_without_id(machine, slots("gpu", of=1))
    second, third = (machine.wait(slots("gpu", of=2)) for _ in range(2))
    machine.entry(unlock(token), ask)
    assert (machine.slots_of(ask), machine.slots_of(second)) == ((0,), (1,))
    assert machine.waits(third)


def test_waiter_is_granted_without_a_claim_before_version_11():
    machine = Machine(version=CLAIMS - 1)
    token = machine.hold("jobs")
    ask = wait_without_id(machine)
    machine.begin(2, version=CLAIMS)
    machine.run(unlock(token))
    assert granted(machine.last_answer(ask))


@pytest.mark.parametrize(
    ("first", "later", "expected"),
    [("db/a", "db/a", True), ("db/a", tree("db/"), True), (tree("db/"), "db/b", True), ("db/a", "db/b", False)],
)
def test_waiter_holds_up_only_later_requests_for_its_own_locks(machine, first, later, expected):
    machine.hold("db/a", "db/b")
    keys = [machine.wait(wanted).request.key for wanted in (first, later)]
    assert [may_hold_up_others(machine.state, machine.state.waiters[key]) for key in keys] == [expected, False]
