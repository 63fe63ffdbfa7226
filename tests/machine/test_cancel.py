"""Tests that Cancel undoes a request in any state, and that no later grant is valid after it."""

from typing import Any

import pytest

from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import Cancelled, Granted, Lost, Queued, Released, SessionEnded
from tests.machine.driver import (
    again,
    cancel,
    free_key,
    granted,
    lock,
    open_session,
    read_lock,
    request,
    unlock,
    whole,
)

WORKER: dict[str, Any] = {"agent": "worker", "reentrant": True}


def test_request_that_arrives_after_its_cancel_is_cancelled(machine):
    ask = lock("jobs", wait_ms=-1)
    assert machine.run(cancel(ask)) == Cancelled()
    assert machine.run(ask) == Cancelled()
    assert list(machine.names()) == []


def test_open_session_request_that_arrives_after_its_cancellation_opens_no_session(machine):
    ask = open_session()
    machine.run(cancel(ask.request.key))
    assert machine.run(ask) == Cancelled()
    assert machine.state.leases == {}


def test_cancellation_that_arrives_before_its_lock_request_is_remembered_for_a_limited_time(machine):
    ask = lock("jobs")
    machine.run(cancel(ask))
    machine.entry(at=RECORD_KEEP_MS)
    assert machine.run(ask) == Cancelled()
    machine.entry(at=RECORD_KEEP_MS + 1)
    assert machine.state.records == {}


def test_cancel_removes_a_waiter_from_the_queue(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs")
    cancelling = cancel(ask)
    machine.run(cancelling)
    assert machine.answers[ask.call] == [Queued(0), Cancelled()]
    assert machine.answers[cancelling.call] == [Cancelled()]
    assert not machine.waits(ask)


def test_cancel_ends_a_wait_in_a_session(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", session=machine.session())
    machine.run(cancel(ask))
    assert machine.last_answer(ask) == Cancelled()


def test_cancelling_a_granted_request_frees_the_lock_immediately_despite_its_lock_delay(machine):
    ask = lock("jobs", ttl_ms=5_000, lock_delay_ms=60_000)
    machine.run(ask)
    assert machine.run(cancel(ask)) == Cancelled()
    assert granted(machine.run(lock("jobs")))
    assert machine.state.leases == {}


def test_cancelling_a_granted_lock_request_releases_the_lock_even_after_a_retry(machine):
    """Cancel refers to the request, not to one of its calls."""
    ask = lock("jobs")
    machine.run(ask)
    machine.run(again(ask))
    machine.run(cancel(ask))
    assert list(machine.names()) == []


def test_cancelling_a_hold_grants_the_lock_to_the_next_waiter(machine):
    ask = lock("jobs")
    machine.run(ask)
    waiting = machine.wait("jobs")
    machine.run(cancel(ask))
    assert granted(machine.last_answer(waiting))


def test_retry_of_a_cancelled_request_returns_cancelled(machine):
    ask = lock("jobs")
    machine.run(ask)
    machine.run(cancel(ask))
    assert machine.run(again(ask)) == Cancelled()
    assert list(machine.names()) == []


def test_cancel_decrements_a_reentrant_hold_count(machine):
    session = machine.session()
    first, second = (lock("jobs", session=session, **WORKER) for _ in range(2))
    machine.entry(first, second)
    machine.run(cancel(second))
    assert [holder.count for holder in machine.holders("jobs")] == [1]
    assert machine.run(again(second)) == Cancelled()
    assert machine.run(again(first)) == Granted(1, 10_000, count=1)
    machine.run(cancel(first))
    assert list(machine.names()) == []


def test_cancelling_the_same_reentrant_acquire_twice_decrements_the_hold_count_once(machine):
    session = machine.session()
    asks = [lock("jobs", session=session, **WORKER) for _ in range(3)]
    machine.entry(*asks)
    machine.entry(cancel(asks[1]), cancel(asks[1]))
    assert [holder.count for holder in machine.holders("jobs")] == [2]


def test_cancelling_a_lock_request_after_its_lock_was_released_changes_nothing(machine):
    ask = lock("jobs")
    machine.run(ask)
    machine.run(unlock(1))
    later = machine.hold("jobs")
    before = whole(machine.state)
    assert machine.run(cancel(ask)) == Cancelled()
    assert whole(machine.state) == before
    assert machine.tokens("jobs") == [later]
    assert machine.run(again(ask)) == Lost(1)


@pytest.mark.parametrize("make", [lambda: unlock(1), lambda: open_session(), lambda: lock("jobs")])
def test_cancelling_a_finished_request_that_acquired_no_lock_changes_nothing(machine, make):
    """A release stays in effect, a session stays open, and a refused request stays refused."""
    machine.hold("jobs")
    machine.hold("mail")
    ask = make()
    outcome = machine.run(ask)
    before = whole(machine.state)
    assert machine.run(cancel(ask.request.key)) == Cancelled()
    assert whole(machine.state) == before
    assert machine.run(again(ask)) == outcome


def test_cancel_does_not_affect_another_callers_request_with_the_same_id(machine):
    ask = lock("jobs", req=request(free_key(b"1", caller="ann")))
    machine.run(cancel(free_key(b"1", caller="bob")))
    assert granted(machine.run(ask))


def test_cancelling_a_lock_request_again_gives_the_same_result(machine):
    ask = read_lock("jobs")
    machine.run(ask)
    assert [machine.run(cancel(ask)) for _ in range(3)] == [Cancelled()] * 3


def test_cancelled_request_for_several_locks_leaves_all_of_their_queues(machine):
    machine.hold("jobs", "mail")
    ask = machine.wait("jobs", "mail")
    machine.run(cancel(ask))
    assert [machine.lock_state(name).waiters for name in ("jobs", "mail")] == [(), ()]


def test_lock_request_whose_session_expired_still_reports_the_expiry_after_it_is_cancelled(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", session=machine.session(10))
    machine.entry(at=11)
    assert machine.run(cancel(ask)) == Cancelled()
    assert machine.run(again(ask)) == SessionEnded()


def test_unlock_fails_after_the_request_that_acquired_the_lock_is_cancelled(machine):
    ask = lock("jobs")
    machine.run(ask)
    machine.run(cancel(ask))
    assert not isinstance(machine.run(unlock(1)), Released)
