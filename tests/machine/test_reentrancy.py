"""Tests re-entrancy: an agent may ask to acquire again a lock that it holds in its session, and the last release frees
it.
"""

import pytest

from lockd.machine.outcomes import EventKind, Granted, HeldByOther, Lost, Released, UpgradeRefused
from tests.machine.driver import (
    EXCLUSIVE,
    SHARED,
    Machine,
    again,
    break_lock,
    free_key,
    lock,
    outcomes,
    read_lock,
    request,
    shared,
    unlock,
    unlock_in,
)

X, S = EXCLUSIVE, SHARED


@pytest.fixture
def session(machine):
    return machine.session()


@pytest.fixture
def worker(session):
    return {"session": session, "agent": "worker", "reentrant": True}


def count(machine, name="jobs"):
    (holder,) = machine.holders(name)
    return holder.count


def test_reentrant_acquire_returns_the_same_fencing_token(machine, worker):
    assert machine.run(lock("jobs", **worker)) == Granted(1, 10_000, count=1)
    assert machine.run(lock("jobs", **worker), at=4_000) == Granted(1, 6_000, count=2)
    assert count(machine) == 2
    assert machine.hold("mail") == 2


def test_last_release_frees_a_reentrant_hold(machine, worker):
    machine.entry(*(lock("jobs", **worker) for _ in range(3)))
    waiting = machine.wait("jobs")
    released = [machine.run(unlock(1)) for _ in range(3)]
    assert released == [Released(1, count=2), Released(1, count=1), Released(1, count=0)]
    assert machine.last_answer(waiting) == Granted(2, 0)


def test_owner_releasing_a_reentrant_lock_by_name_decrements_the_hold_count(machine, session, worker):
    machine.entry(*(lock("jobs", **worker) for _ in range(2)))
    assert machine.run(unlock_in(session, "jobs", "worker")) == Released(1, count=1)
    assert machine.run(unlock_in(session, "jobs", "worker")) == Released(1, count=0)


def test_retried_release_decrements_the_hold_count_once(machine, worker):
    machine.entry(*(lock("jobs", **worker) for _ in range(3)))
    ask = unlock(1)
    assert machine.run(ask, again(ask)) == Released(1, count=2)
    assert count(machine) == 2


def test_retried_acquire_increments_the_hold_count_once(machine, worker):
    asks = [lock("jobs", **worker) for _ in range(2)]
    machine.entry(*asks)
    assert machine.run(again(asks[1])) == Granted(1, 10_000, count=2)
    assert count(machine) == 2


@pytest.mark.parametrize(("held", "asked", "is_granted"), [(X, X, True), (X, S, True), (S, S, True), (S, X, False)])
def test_reentrant_acquire_is_refused_only_if_it_asks_for_exclusive_access_to_a_shared_lock(
    machine, worker, held, asked, is_granted
):
    machine.run(lock("jobs", mode=held, **worker))
    outcome = machine.run(lock("jobs", mode=asked, wait_ms=-1, **worker))
    assert outcome == (Granted(1, 10_000, count=2) if is_granted else UpgradeRefused(1))
    assert [holder.mode for holder in machine.holders("jobs")] == [held]


def test_reentrant_acquire_bypasses_waiters(machine, worker):
    machine.run(read_lock("jobs", **worker))
    writer = machine.wait("jobs")
    assert machine.run(read_lock("jobs", **worker)) == Granted(1, 10_000, count=2)
    assert machine.waits(writer)


def test_reentrant_acquire_bypasses_a_lock_delay(machine, worker):
    """The lock delay comes from another reader, whose lease has expired."""
    machine.run(read_lock("jobs", **worker))
    machine.hold("jobs", mode=S, ttl_ms=100, lock_delay_ms=60_000)
    machine.entry(at=101)
    assert machine.run(read_lock("jobs", **worker)) == Granted(1, 9_899, count=2)


def test_reentrant_lock_cannot_be_reentered_by_another_caller_or_from_another_session(machine, session, worker):
    machine.run(lock("jobs", **worker))
    others = [{**worker, "agent": "another"}, {**worker, "session": machine.session()}, {"agent": "worker"}]
    for other in others:
        assert isinstance(machine.run(lock("jobs", **other)), HeldByOther)


def test_another_caller_cannot_reenter_a_hold(machine, worker):
    machine.run(lock("jobs", **worker))
    bob = {**worker, "session": machine.session(caller="bob")}
    assert isinstance(machine.run(lock("jobs", req=request(free_key(caller="bob")), **bob)), HeldByOther)


def test_reentrant_acquire_is_refused_without_a_client_session(machine):
    """Two clients of the same caller may use the same names for their threads."""
    machine.run(lock("jobs", agent="worker", reentrant=True))
    assert isinstance(machine.run(lock("jobs", agent="worker", reentrant=True)), HeldByOther)


def test_holder_cannot_acquire_its_lock_again_without_the_reentrant_flag(machine, worker):
    machine.run(lock("jobs", **worker))
    assert isinstance(machine.run(lock("jobs", **{**worker, "reentrant": False})), HeldByOther)


def test_reentrant_acquire_waits_for_a_lock_that_someone_else_holds(machine, worker):
    machine.hold("jobs")
    waiting = machine.wait("jobs", **worker)
    machine.run(unlock(1))
    assert machine.last_answer(waiting) == Granted(2, 10_000, count=1)


def test_reentering_one_name_of_a_lock_set_increments_the_count_of_the_set(machine, worker):
    machine.run(lock("jobs", shared("mail"), **{**worker, "reentrant": False}))
    assert machine.run(read_lock("mail", **worker)) == Granted(1, 10_000, count=2)
    assert machine.run(unlock(1)) == Released(1, count=1)
    assert count(machine, "jobs") == 1


def test_forced_release_frees_a_reentrant_hold_regardless_of_its_count(machine: Machine, worker):
    machine.entry(*(lock("jobs", **worker) for _ in range(3)))
    assert machine.run(break_lock(1)) == Released(1, count=0)
    assert list(machine.names()) == []


def test_session_expiry_frees_a_reentrant_hold_regardless_of_its_count(machine: Machine, worker):
    asks = [lock("jobs", **worker) for _ in range(3)]
    machine.entry(*asks)
    applied = machine.entry(at=10_001)
    assert [event.kind for event in applied.events] == [EventKind.EXPIRED]
    assert outcomes(machine.entry(*map(again, asks))) == [Lost(1)] * 3
