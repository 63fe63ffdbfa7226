"""Tests that a request ID takes effect once, and that its answer is repeated for as long as a retry may arrive."""

import pytest

from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import (
    Cancelled,
    Conflict,
    Deadlock,
    Granted,
    HeldByOther,
    Lost,
    NotHeld,
    Queued,
    Refusal,
    Released,
    SessionEnded,
    TimedOut,
    UpgradeRefused,
    Withdrawn,
)
from tests.machine.driver import (
    again,
    cancel,
    free_key,
    granted,
    lock,
    open_session,
    read_lock,
    renew,
    request,
    unlock,
    unlock_by_name,
    whole,
    withdraw,
)

NOT_AFTER_MS = 240_000  # clients add this to the last clock that they saw


def test_retried_acquire_returns_the_same_grant(machine):
    ask = lock("jobs")
    assert machine.run(ask, again(ask)) == Granted(1, 0)
    assert machine.state.scalars.last_token == 1


def test_retried_acquire_reports_the_remaining_lease(machine):
    ask = lock("jobs", ttl_ms=10_000)
    machine.run(ask)
    assert machine.run(again(ask), at=4_000) == Granted(1, 6_000)
    machine.run(renew(1, 10_000), at=5_000)
    assert machine.run(again(ask), at=6_000) == Granted(1, 9_000)
    assert machine.run(again(ask), at=15_000) == Granted(1, 0)


@pytest.mark.parametrize("end", ["expiry", "release"])
def test_retried_acquire_returns_lost_after_its_hold_has_ended(machine, end):
    ask = lock("jobs", ttl_ms=10_000)
    machine.run(ask)
    machine.entry(at=10_001) if end == "expiry" else machine.run(unlock(1))
    assert machine.run(again(ask)) == Lost(1)
    assert machine.run(again(ask), lock("jobs")) == Granted(2, 0)
    assert machine.run(again(ask)) == Lost(1)


def test_retry_of_a_granted_wait_returns_the_grant(machine):
    """The waiting time counts from the entry that accepted this attempt, and in that entry it is granted at once."""
    token = machine.hold("jobs")
    ask = machine.wait("jobs", ttl_ms=10_000)
    machine.run(unlock(token), at=1_000)
    assert machine.last_answer(ask) == Granted(2, 10_000, waited_ms=1_000)
    assert machine.run(again(ask), at=3_000) == Granted(2, 8_000, waited_ms=0)


def test_retried_release_repeats_its_outcome_and_frees_no_later_hold(machine):
    ask = unlock_by_name("jobs")
    machine.hold("jobs", by_name=True)
    assert machine.run(ask) == Released(1)
    later = machine.hold("jobs", by_name=True)
    assert machine.run(again(ask)) == Released(1)
    assert machine.run(unlock(later)) == Released(later)


def test_duplicate_of_a_refused_acquire_is_refused_even_if_the_lock_is_now_free(machine):
    """The repeated answer lists the current holders, and there may be none."""
    token, ask = machine.hold("jobs"), lock("jobs")
    assert isinstance(machine.run(ask), HeldByOther)
    machine.run(unlock(token))
    assert machine.run(again(ask)) == HeldByOther(Conflict())
    assert list(machine.names()) == []


def test_duplicate_of_a_refused_release_is_refused_even_if_the_lock_is_now_held(machine):
    ask = unlock_by_name("jobs")
    assert machine.run(ask) == NotHeld()
    machine.hold("jobs", by_name=True)
    assert machine.run(again(ask)) == NotHeld(machine.holders("jobs"))


def test_duplicate_command_changes_no_state(machine):
    locks = [lock("jobs", ttl_ms=5_000), lock("jobs"), lock("mail")]
    others = [unlock(99), unlock(2), open_session()]
    machine.entry(*locks, *others)
    for ask in (*locks, *others):
        machine.run(ask)  # the very same call: another attempt would take over the delivery
        assert machine.changed == []


def timed_out(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", wait_ms=10)
    machine.entry(at=11)
    return ask, TimedOut(Conflict(machine.holders("jobs")))


def cancelled(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs")
    machine.run(cancel(ask))
    return ask, Cancelled()


def withdrawn(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs")
    machine.run(withdraw(ask))
    return ask, Withdrawn()


def ended_with_its_session(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", session=machine.session(10))
    machine.entry(at=11)
    return ask, SessionEnded()


def refused_an_upgrade(machine):
    how = {"session": machine.session(10**9), "agent": "worker", "reentrant": True}
    machine.run(read_lock("jobs", **how))
    ask = lock("jobs", **how)
    machine.run(ask)
    return ask, UpgradeRefused(1)


def refused_as_a_deadlock(machine):
    how = {"session": machine.session(10**9), "agent": "worker", "wait_ms": -1}
    machine.run(lock("jobs", **how))
    ask = lock("jobs", **how)
    outcome = machine.run(ask)
    assert isinstance(outcome, Deadlock)
    return ask, outcome


ENDS = [timed_out, cancelled, withdrawn, ended_with_its_session, refused_an_upgrade, refused_as_a_deadlock]


@pytest.mark.parametrize("end", ENDS)
def test_retry_of_an_ended_wait_repeats_its_outcome_even_after_a_restart(machine, end):
    ask, outcome = end(machine)
    assert machine.last_answer(ask) == outcome
    assert machine.run(again(ask)) == outcome
    machine.restart()
    assert machine.run(again(ask)) == outcome


@pytest.mark.parametrize("end", ENDS)
def test_request_id_of_an_ended_wait_is_remembered_for_the_retention_period(machine, end):
    ask, _ = end(machine)
    over = machine.clock_ms + RECORD_KEEP_MS
    machine.entry(at=over)
    assert ask.request.key in machine.state.records
    machine.entry(at=over + 1)
    assert ask.request.key not in machine.state.records


# -- an ID's caller and content


def test_request_id_reused_for_a_different_request_is_refused(machine):
    machine.run(lock("jobs", req=request(free_key(b"1"), asked=b"jobs")))
    before = whole(machine.state)
    assert machine.run(lock("mail", req=request(free_key(b"1"), asked=b"mail"))) is Refusal.ID_REUSED
    assert machine.run(unlock(1, req=request(free_key(b"1"), asked=b"release 1"))) is Refusal.ID_REUSED
    assert whole(machine.state) == before


def test_request_id_of_a_waiter_cannot_be_reused_for_another_command(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs")
    assert machine.run(unlock(1, req=ask.request)) is Refusal.ID_REUSED
    assert machine.run(open_session(req=ask.request)) is Refusal.ID_REUSED
    assert machine.waits(ask)


def test_request_ids_are_scoped_to_their_caller(machine):
    assert machine.run(lock("jobs", req=request(free_key(b"1", caller="ann")))) == Granted(1, 0)
    assert machine.run(lock("mail", req=request(free_key(b"1", caller="bob")))) == Granted(2, 0)


def test_requests_are_not_duplicates_just_because_caller_name_plus_request_id_spell_the_same(machine):
    assert machine.run(lock("jobs", req=request(free_key(b"bc", caller="a")))) == Granted(1, 0)
    assert machine.run(lock("mail", req=request(free_key(b"c", caller="ab")))) == Granted(2, 0)
    assert len(machine.state.records) == 2


# -- how long records are kept


def test_lock_request_is_refused_as_too_old_only_after_its_request_id_expires(machine):
    assert machine.run(lock("jobs", req=request(not_after_ms=500)), at=500) == Granted(1, 0)
    machine.entry(at=501)
    assert machine.run(lock("mail", req=request(not_after_ms=500))) is Refusal.TOO_OLD
    assert machine.changed == []


def test_retry_of_a_granted_lock_request_returns_the_same_grant_even_after_its_request_id_expires(machine):
    ask = lock("jobs", req=request(not_after_ms=NOT_AFTER_MS))
    machine.run(ask)
    assert machine.run(again(ask), at=100 * RECORD_KEEP_MS) == Granted(1, 0)


def test_request_id_of_a_waiter_is_remembered_for_as_long_as_it_waits(machine):
    token = machine.hold("jobs")
    ask = lock("jobs", wait_ms=-1, req=request(not_after_ms=NOT_AFTER_MS))
    machine.run(ask)
    assert machine.run(again(ask), at=100 * RECORD_KEEP_MS) == Queued(0)
    machine.run(unlock(token))
    assert granted(machine.run(again(ask)))


@pytest.mark.slow
def test_retried_lock_request_gets_its_original_grant_for_as_long_as_the_lock_is_held(machine):
    ask = lock("jobs", ttl_ms=1_000)
    machine.run(ask)
    for turn in range(1, 1_000):
        machine.run(renew(1, 1_000), at=turn * 1_000)
    assert machine.clock_ms > 3 * RECORD_KEEP_MS
    assert machine.run(again(ask)) == Granted(1, 1_000)


@pytest.mark.parametrize("end", ["expiry", "release"])
def test_request_id_of_a_grant_is_remembered_for_the_retention_period_after_the_hold_ends(machine, end):
    ask = lock("jobs", ttl_ms=1_000, req=request(not_after_ms=NOT_AFTER_MS))
    machine.run(ask)
    machine.entry(at=1_001) if end == "expiry" else machine.run(unlock(1), at=1_000)
    over = machine.clock_ms + RECORD_KEEP_MS
    assert machine.run(again(ask), at=over) == Lost(1)
    assert machine.run(again(ask), at=over + 1) is Refusal.TOO_OLD


def test_request_ids_of_refusals_and_releases_are_remembered_for_the_retention_period(machine):
    machine.entry(lock("jobs"), lock("jobs"), unlock(1), unlock(99), at=1_000)
    machine.entry(at=1_000 + RECORD_KEEP_MS)
    assert len(machine.state.records) == 4
    machine.entry(at=1_001 + RECORD_KEEP_MS)
    assert machine.state.records == {}


def test_retry_does_not_extend_the_retention_of_its_request_id(machine):
    ask = unlock(99)
    machine.run(ask)
    machine.run(again(ask), at=RECORD_KEEP_MS)
    machine.entry(at=RECORD_KEEP_MS + 1)
    assert machine.state.records == {}


def test_retry_is_never_granted_twice_however_late_it_arrives(machine):
    """The record outlives not_after_ms, so a client that sets that field correctly never gets a second grant for one
    ID.
    """
    ask = lock("jobs", req=request(not_after_ms=machine.clock_ms + NOT_AFTER_MS))
    machine.run(ask)
    machine.run(unlock(1))
    for at in range(0, 2 * RECORD_KEEP_MS, 10_000):
        assert machine.run(again(ask), at=at) in (Lost(1), Refusal.TOO_OLD)


def test_retried_wait_times_out_at_the_deadline_of_the_first_attempt(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", wait_ms=1_000)
    last = again(ask, attempt=2)
    assert machine.run(last, at=900) == Queued(0)
    machine.entry(at=1_001)
    assert isinstance(machine.last_answer(last), TimedOut)


def test_one_log_entry_deletes_a_limited_number_of_expired_request_records(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.expiry.RECORDS_PER_ENTRY", 2)
    machine.entry(*(unlock(99) for _ in range(3)))
    machine.entry(at=RECORD_KEEP_MS + 1)
    assert len(machine.state.records) == 1
    machine.entry()
    assert machine.state.records == {}
