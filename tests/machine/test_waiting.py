"""Tests how long a request waits, and the answer that it gets when it times out."""

import pytest

from lockd.machine.outcomes import Conflict, Granted, HeldByOther, Queued, SessionEnded, TimedOut
from tests.machine.driver import FOREVER, SHARED, granted, lock, outcomes, unlock
from tests.machine.expiry import more_is_due


def test_request_for_a_held_lock_with_zero_wait_time_is_refused_without_queueing(machine):
    machine.hold("jobs")
    assert isinstance(machine.run(lock("jobs", wait_ms=0)), HeldByOther)
    assert machine.state.waiters == {}


def test_wait_times_out_after_its_deadline_and_not_at_it(machine):
    machine.hold("jobs")
    asked = machine.wait("jobs", wait_ms=500)
    machine.entry(at=500)
    assert machine.waits(asked)
    machine.entry(at=501)
    assert machine.last_answer(asked) == TimedOut(Conflict(machine.holders("jobs")))


def test_wait_without_a_timeout_never_expires(machine):
    token = machine.hold("jobs")
    asked = machine.wait("jobs", wait_ms=-1)
    machine.entry(at=FOREVER)
    assert machine.waits(asked)
    machine.run(unlock(token))
    assert granted(machine.last_answer(asked))


def test_wait_ends_when_its_session_expires(machine):
    machine.hold("jobs")
    asked = machine.wait("jobs", session=machine.session(1_000))
    machine.entry(at=1_001)
    assert machine.last_answer(asked) == SessionEnded()


def test_grant_reports_the_time_waited(machine):
    token = machine.hold("jobs")
    asked = lock("jobs", wait_ms=-1)
    machine.run(asked, at=100)
    machine.entry(at=250)
    machine.run(unlock(token), at=400)
    assert machine.last_answer(asked) == Granted(token + 1, 0, waited_ms=300)


def test_lease_of_a_queued_lock_request_starts_when_the_lock_is_granted(machine):
    token = machine.hold("jobs")
    asked = machine.wait("jobs", ttl_ms=1_000)
    machine.run(unlock(token), at=5_000)
    assert machine.last_answer(asked) == Granted(token + 1, 1_000, waited_ms=5_000)
    machine.entry(at=6_000)
    assert machine.tokens("jobs") == [token + 1]
    machine.entry(at=6_001)
    assert machine.tokens("jobs") == []


def test_timed_out_waiter_unblocks_later_waiters(machine):
    machine.hold("jobs", mode=SHARED)
    writer, reader = machine.wait("jobs", wait_ms=100), machine.wait("jobs", mode=SHARED)
    machine.entry(at=101)
    assert isinstance(machine.last_answer(writer), TimedOut)
    assert granted(machine.last_answer(reader))


def test_waits_time_out_in_deadline_order_then_arrival_order(machine):
    machine.hold("jobs")
    asked = [machine.wait("jobs", wait_ms=wait_ms) for wait_ms in (30, 20, 20, 10)]
    applied = machine.entry(at=31)
    assert [answer.call for answer in applied.answers] == [asked[place].call for place in (3, 1, 2, 0)]


def test_overdue_waiter_is_not_granted_a_lock_that_expires_in_the_same_entry(machine):
    """Overdue waits and leases expire first, and only then are waiters granted."""
    machine.hold("jobs", ttl_ms=100)
    late, asked = machine.wait("jobs", wait_ms=100), machine.wait("jobs", wait_ms=200)
    machine.entry(at=150)
    assert isinstance(machine.last_answer(late), TimedOut)
    assert granted(machine.last_answer(asked))


def test_one_log_entry_removes_a_limited_number_of_timed_out_waiters(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.transaction.REMOVALS_PER_ENTRY", 2)
    machine.hold("jobs", ttl_ms=100)
    asked = [machine.wait("jobs", wait_ms=wait_ms) for wait_ms in (10, 20, 30, 40)]
    machine.entry(at=50)
    assert [machine.waits(ask) for ask in asked] == [False, False, True, True]
    assert more_is_due(machine.state)
    machine.entry(unlock(1), at=50)
    assert not any(machine.waits(ask) for ask in asked)
    assert not more_is_due(machine.state)


@pytest.mark.parametrize("bound", ["wait", "lease"])
def test_next_deadline_is_the_earlier_of_wait_timeout_and_lease_expiry(machine, bound):
    machine.hold("jobs", ttl_ms=1_000 if bound == "lease" else 9_000)
    machine.wait("jobs", wait_ms=9_000 if bound == "lease" else 1_000)
    assert machine.state.next_deadline_ms() == 1_000


def test_waiters_without_timeouts_are_all_granted_in_turn(machine):
    token = machine.hold("jobs")
    asked = [machine.wait("jobs") for _ in range(3)]
    for _ in asked:
        machine.run(unlock(token))
        token += 1
    assert machine.state.waiters == {}
    assert outcomes(machine.entry(lock("jobs"))) == [HeldByOther(Conflict(machine.holders("jobs")))]
    assert [machine.answers[ask.call] for ask in asked] == [
        [Queued(place), Granted(2 + place, 0)] for place in range(3)
    ]
