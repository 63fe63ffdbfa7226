"""Tests who may release a lock and how, and the lock delay that follows an expiry or a forced release."""

import pytest
from msgspec.structs import replace

from lockd.machine.outcomes import Conflict, Granted, HeldByOther, LockState, NotHeld, Released
from tests.machine.driver import (
    EXCLUSIVE,
    SHARED,
    break_lock,
    cancel,
    close,
    free_key,
    granted,
    is_locked,
    lock,
    read_lock,
    renew,
    request,
    shared,
    unlock,
    unlock_by_name,
    unlock_in,
    whole,
    withdraw,
)

X, S = EXCLUSIVE, SHARED


# -- by token


def test_release_by_fencing_token_frees_the_lock(machine):
    token = machine.hold("jobs")
    assert machine.run(unlock(token)) == Released(token)
    assert machine.run(is_locked("jobs")) == LockState()


def test_releasing_a_lock_with_another_locks_fencing_token_fails_and_reports_the_real_holder(machine):
    token = machine.hold("jobs")
    assert machine.run(unlock(token, name="mail")) == NotHeld()
    other = machine.hold("mail", owner="bob")
    refused = machine.run(unlock(token, name="mail"))
    assert [(holder.token, holder.owner) for holder in refused.holders] == [(other, "bob")]
    assert machine.run(unlock(token, name="jobs")) == Released(token)


@pytest.mark.parametrize("name", ["jobs", "mail"])
def test_release_with_any_name_of_a_lock_set_frees_the_whole_set(machine, name):
    token = machine.hold("jobs", "mail")
    assert machine.run(unlock(token, name=name)) == Released(token)
    assert list(machine.names()) == []


def test_release_with_an_unknown_fencing_token_reports_the_current_holder(machine):
    machine.hold("jobs", owner="ann")
    outcome = machine.run(unlock(99, name="jobs"))
    assert [holder.owner for holder in outcome.holders] == ["ann"]
    assert machine.run(unlock(99)) == NotHeld()


def test_release_or_renewal_of_an_already_released_lock_returns_not_held(machine):
    token = machine.hold("jobs")
    machine.run(unlock(token))
    assert machine.run(unlock(token)) == NotHeld()
    assert machine.run(renew(token, 5_000)) == NotHeld()


# -- by session, agent and name


@pytest.fixture
def worker(machine):
    """Opens session 1, in which agents a and b hold `jobs` shared, under tokens 1 and 2."""
    machine.session()
    for agent in "ab":
        machine.hold("jobs", mode=S, session=1, agent=agent)
    return machine


def test_thread_releasing_a_shared_lock_by_name_does_not_release_it_for_others_in_its_session(worker):
    assert worker.run(unlock_in(1, "jobs", "b")) == Released(2)
    assert worker.tokens("jobs") == [1]


@pytest.mark.parametrize(
    ("session", "name", "agent"), [(1, "jobs", "c"), (1, "jobs", ""), (2, "jobs", "a"), (1, "mail", "a")]
)
def test_release_requires_matching_session_agent_and_name(worker, session, name, agent):
    assert worker.run(unlock_in(session, name, agent)) == NotHeld(worker.holders(name))
    assert worker.tokens("jobs") == [1, 2]


def test_release_in_another_callers_session_is_refused(worker):
    bob = request(free_key(caller="bob"))
    assert worker.run(unlock_in(1, "jobs", "a", req=bob)) == NotHeld(worker.holders("jobs"))


# -- by name alone


def test_lock_that_allows_release_by_name_can_be_released_without_its_fencing_token(machine):
    token = machine.hold("jobs", by_name=True)
    assert machine.run(unlock_by_name("jobs")) == Released(token)
    assert list(machine.names()) == []


@pytest.mark.parametrize(
    "how",
    [{}, {"ttl_ms": 5_000, "by_name": True}, {"ttl_ms": 5_000}, {"session": 1, "by_name": True}],
    ids=["by token", "with a lease", "by token, with a lease", "in a session"],
)
def test_release_by_name_refuses_a_lock_that_has_a_lease_or_was_not_acquired_by_name(machine, how):
    machine.session()
    token = machine.hold("jobs", **how)
    assert machine.run(unlock_by_name("jobs")) == NotHeld(machine.holders("jobs"))
    assert machine.tokens("jobs") == [token]


def test_release_by_name_ignores_the_fencing_token(machine):
    token = machine.hold("jobs")
    assert isinstance(machine.run(replace(unlock_by_name("jobs"), token=token)), NotHeld)


def test_lock_acquired_by_name_can_be_released_by_fencing_token(machine):
    token = machine.hold("jobs", by_name=True)
    assert machine.run(unlock(token)) == Released(token)


# -- by force


def test_forced_release_frees_any_kind_of_hold(machine):
    session = machine.session()
    tokens = [machine.hold("a"), machine.hold("b", ttl_ms=5_000), machine.hold("c", session=session)]
    for token in tokens:
        assert machine.run(break_lock(token)) == Released(token)
    assert list(machine.names()) == []
    assert list(machine.state.leases) == [session]


def test_forced_release_grants_to_the_next_waiter_unless_there_is_a_lock_delay(machine):
    machine.hold("jobs")
    machine.hold("mail", lock_delay_ms=100)
    waiting = [machine.wait("jobs"), machine.wait("mail")]
    machine.entry(break_lock(1), break_lock(2))
    assert [granted(machine.last_answer(ask)) for ask in waiting] == [True, False]


def test_forced_release_of_an_unknown_fencing_token_returns_not_held(machine):
    machine.hold("jobs")
    assert machine.run(break_lock(99)) == NotHeld()


# -- lock delay: after an expiry or a forced unlock, the former holder gets time to stop


def expiry(machine, ask):
    machine.entry(at=1_001)


def force(machine, ask):
    machine.entry(break_lock(1), at=1_001)


def release(machine, ask):
    machine.entry(unlock(1), at=1_001)


def cancelling(machine, ask):
    machine.entry(cancel(ask), at=1_001)


def withdrawal(machine, ask):
    machine.entry(withdraw(ask), at=1_001)


def closing(machine, ask):
    machine.entry(close(1), at=1_001)


@pytest.mark.parametrize(("end", "ttl_ms"), [(expiry, 1_000), (force, 1_000), (force, 0)])
def test_expiry_or_forced_release_starts_the_lock_delay(machine, end, ttl_ms):
    ask = lock("jobs", ttl_ms=ttl_ms, lock_delay_ms=500)
    machine.entry(ask)
    if ttl_ms and end is force:
        machine.run(renew(1, 9_000))
    end(machine, ask)
    assert machine.run(lock("jobs")) == HeldByOther(Conflict(delayed_until_ms=1_501))
    assert machine.run(is_locked("jobs")) == LockState(delayed_until_ms=1_501)
    assert not granted(machine.run(lock("jobs"), at=1_501))
    assert granted(machine.run(lock("jobs"), at=1_502))


@pytest.mark.parametrize("end", [release, cancelling, withdrawal])
def test_voluntary_end_of_a_hold_starts_no_lock_delay(machine, end):
    ask = lock("jobs", lock_delay_ms=60_000)
    machine.entry(ask)
    end(machine, ask)
    assert granted(machine.run(lock("jobs")))


def test_session_expiry_starts_a_lock_delay_but_close_does_not(machine):
    for session, name in enumerate(("closed", "expired"), start=1):
        machine.session(1_000)
        machine.hold(name, session=session, lock_delay_ms=500)
    machine.run(close(1))
    machine.entry(at=1_001)
    assert list(machine.names()) == ["expired"]


def test_closing_an_expired_session_does_not_skip_the_delay_before_its_locks_can_be_acquired_again(
    machine, monkeypatch
):
    """Its holds still end as expired, because the client that closes it may not know that it lost them."""
    monkeypatch.setattr("lockd.machine.transaction.NAMES_PER_ENTRY", 1)
    session = machine.session(1_000)
    for name in ("a", "b", "c"):
        machine.hold(name, session=session, lock_delay_ms=500)
    machine.entry(close(session), at=1_001)
    machine.entry()
    machine.entry()
    assert sorted(key.name for key in machine.state.delays) == ["a", "b", "c"]


def test_waiter_is_granted_after_the_lock_delay(machine):
    machine.hold("jobs", ttl_ms=1_000, lock_delay_ms=500)
    waiting = machine.wait("jobs")
    machine.entry(at=1_001)
    assert machine.state.next_deadline_ms() == 1_501
    machine.entry(at=1_501)
    assert machine.waits(waiting)
    machine.entry(at=1_502)
    assert machine.last_answer(waiting) == Granted(2, 0, waited_ms=1_502)


@pytest.mark.parametrize(("held", "asked", "is_granted"), [(S, S, True), (S, X, False), (X, S, False)])
def test_lock_delay_blocks_only_modes_that_conflict_with_the_lost_hold(machine, held, asked, is_granted):
    machine.hold("jobs", mode=held, ttl_ms=1_000, lock_delay_ms=500)
    machine.entry(at=1_001)
    assert granted(machine.run(lock("jobs", mode=asked))) is is_granted


def test_lock_delay_after_a_lock_set_expires_blocks_readers_only_from_its_exclusive_locks(machine):
    machine.hold("jobs", shared("mail"), ttl_ms=1_000, lock_delay_ms=500)
    machine.entry(at=1_001)
    assert not granted(machine.run(read_lock("jobs")))
    assert granted(machine.run(read_lock("mail")))


def test_longest_of_several_lock_delays_applies(machine):
    for delay_ms in (500, 900, 100):
        machine.hold("jobs", mode=S, ttl_ms=1_000, lock_delay_ms=delay_ms)
    machine.entry(at=1_001)
    assert machine.lock_state("jobs").delayed_until_ms == 1_901
    assert not granted(machine.run(lock("jobs"), at=1_901))
    assert granted(machine.run(lock("jobs"), at=1_902))


def test_later_shorter_lock_delay_does_not_shorten_an_active_one(machine):
    machine.hold("jobs", mode=S, lock_delay_ms=900)
    machine.hold("jobs", mode=S, lock_delay_ms=100)
    machine.run(break_lock(1))
    before = [change for change in whole(machine.state) if change.table == "delays"]
    machine.run(break_lock(2), at=500)
    assert [change for change in whole(machine.state) if change.table == "delays"] == before


def test_lock_delays_that_expire_together_are_cleared_in_limited_batches(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.expiry.WAITERS_PER_ENTRY", 2)
    machine.hold(*"abc", ttl_ms=1_000, lock_delay_ms=500)
    machine.entry(at=1_001)
    machine.entry(at=1_502)
    assert list(machine.names()) == ["c"]
    machine.entry()
    assert list(machine.names()) == []
