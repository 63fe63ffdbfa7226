"""Tests sessions, which are leases that many holds and waiters share."""

import pytest

from lockd.machine.outcomes import (
    Cancelled,
    Closed,
    EventKind,
    Granted,
    Kept,
    Lost,
    NotHeld,
    Opened,
    Queued,
    Refusal,
    SessionEnded,
    Superseded,
)
from tests.machine.driver import (
    Machine,
    again,
    cancel,
    close,
    ended,
    free_key,
    given,
    granted,
    is_locked,
    keep_alive,
    lock,
    open_session,
    outcomes,
    request,
    unlock,
    whole,
)
from tests.machine.expiry import more_is_due


def test_opening_a_client_session_creates_a_lease_with_the_requested_ttl(machine):
    assert machine.run(open_session(5_000, owner="ann@a:1"), at=100) == Opened(1, 5_000, 5_000)
    assert [(lease.deadline_ms, lease.owner) for lease in machine.state.leases.values()] == [(5_100, "ann@a:1")]


def test_sessions_and_leases_share_one_id_sequence(machine):
    machine.hold("jobs", ttl_ms=1_000)
    assert machine.session() == 2
    machine.entry(at=10_001)
    assert machine.session() == 3


def test_retried_request_to_open_a_session_returns_the_same_session(machine):
    ask = open_session(5_000)
    machine.run(ask)
    assert machine.run(again(ask), at=2_000) == Opened(1, 3_000, 5_000)
    assert machine.run(again(ask), at=5_001) == SessionEnded()
    assert machine.state.leases == {}


def test_keep_alive_restarts_the_session_ttl(machine):
    session = machine.session(1_000)
    token = machine.hold("jobs", session=session)
    assert machine.run(keep_alive(session), at=600) == Kept(1_000)
    assert ended(machine.entry(at=1_600)) == []
    assert ended(machine.entry(at=1_601)) == [token]
    assert machine.run(keep_alive(session)) == SessionEnded()


def test_list_of_holders_shows_the_ttl_and_remaining_time_of_each_holders_session(machine):
    token = machine.hold("jobs", session=machine.session(1_000), agent="worker")
    machine.entry(at=400)
    (holder,) = machine.holders("jobs")
    assert (holder.token, holder.session, holder.agent, holder.ttl_ms, holder.lease_remaining_ms) == (
        token,
        1,
        "worker",
        1_000,
        600,
    )


def test_grant_in_a_session_reports_the_remaining_session_ttl(machine):
    session = machine.session(1_000)
    assert machine.run(lock("jobs", session=session), at=400) == Granted(1, 600)


def test_session_expiry_ends_all_its_holds_and_waits(machine):
    session = machine.session(1_000)
    tokens = [machine.hold(name, session=session) for name in "abc"]
    other = machine.hold("d")
    waiting = machine.wait("d", session=session)
    assert ended(machine.entry(at=1_001)) == tokens
    assert machine.last_answer(waiting) == SessionEnded()
    assert machine.tokens("d") == [other]
    assert machine.state.leases == {}


def test_expiring_session_removes_its_waiters_before_releasing_its_holds(machine: Machine):
    """Otherwise the ending session's own waiters would be granted the locks that it releases."""
    session = machine.session(1_000)
    machine.hold("jobs", session=session)
    own, other = machine.wait("jobs", session=session), machine.wait("jobs")
    applied = machine.entry(at=1_001)
    assert [event.kind for event in applied.events] == [EventKind.LEFT, EventKind.EXPIRED, EventKind.GRANTED]
    assert machine.last_answer(own) == SessionEnded()
    assert granted(machine.last_answer(other))


def test_waiter_is_not_granted_a_lock_freed_in_the_log_entry_that_expires_its_session(machine):
    """One expiring lease frees the lock, and the waiter's session expires in the same entry."""
    machine.hold("jobs", ttl_ms=1_000)
    dying = machine.wait("jobs", session=machine.session(1_000))
    machine.entry(at=5_000)
    assert machine.last_answer(dying) == SessionEnded()
    assert list(machine.names()) == []


# -- closing


def test_closing_a_session_frees_all_that_it_holds(machine):
    session = machine.session()
    machine.hold("jobs", "mail", session=session)
    waiting, leaving = machine.wait("jobs"), machine.wait("mail", session=session)
    assert machine.run(close(session)) == Closed()
    assert granted(machine.last_answer(waiting))
    assert machine.last_answer(leaving) == SessionEnded()
    assert machine.state.leases == {}


def test_closing_an_expired_or_unknown_session_succeeds_and_changes_nothing(machine):
    session = machine.session(1_000)
    machine.entry(at=1_001)
    before = whole(machine.state)
    assert machine.run(close(session)) == Closed()
    assert machine.run(close(99)) == Closed()
    assert whole(machine.state) == before


def test_lease_id_of_a_single_lock_cannot_be_used_as_a_session_id(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    (lease,) = machine.state.leases
    assert machine.run(keep_alive(lease)) == SessionEnded()
    assert machine.run(close(lease)) == Closed()
    assert machine.run(lock("mail", session=lease)) == SessionEnded()
    assert machine.tokens("jobs") == [token]


def test_caller_cannot_use_renew_or_close_another_callers_session(machine):
    session = machine.session(caller="ann")
    token = machine.run(lock("jobs", session=session)).token
    bob = request(free_key(caller="bob"))
    assert machine.run(keep_alive(session, caller="bob")) == SessionEnded()
    assert machine.run(close(session, caller="bob")) == Refusal.FOREIGN_SESSION
    assert machine.run(lock("mail", session=session, req=bob)) == SessionEnded()
    assert machine.tokens("jobs") == [token]
    assert machine.run(keep_alive(session, caller="ann")) == Kept(10_000)


def test_version_8_ignores_a_request_to_close_another_callers_session():
    machine = Machine(version=8)
    session = machine.session(caller="ann")
    assert machine.run(close(session, caller="bob")) == Closed()
    assert machine.run(keep_alive(session, caller="ann")) == Kept(10_000)


# -- an end that takes several entries


@pytest.fixture
def small_bounds(monkeypatch):
    """Lets one entry expire at most two waiters and two held names."""
    monkeypatch.setattr("lockd.machine.transaction.REMOVALS_PER_ENTRY", 2)
    monkeypatch.setattr("lockd.machine.transaction.NAMES_PER_ENTRY", 2)


@pytest.fixture
def large(machine, small_bounds):
    """Opens session 1, which expires at 1,000, holds locks a to e, and has three waiters on a lock held by another."""
    session = machine.session(1_000)
    machine.hold("held")
    for _ in range(3):
        machine.wait("held", session=session)
    for name in "abcde":
        machine.hold(name, session=session)
    return machine


def names_left(machine):
    return "".join(name for name in machine.names() if name != "held")


def test_large_client_session_expires_over_several_log_entries_removing_waiters_first(large):
    left = []
    for _ in range(4):
        large.entry(at=1_001)
        left.append((len(large.state.waiters), names_left(large), more_is_due(large.state)))
    assert left == [(1, "abcde", True), (0, "cde", True), (0, "e", True), (0, "", False)]
    assert large.state.leases == {}


def test_expired_session_refuses_keep_alives_and_lock_requests_before_its_cleanup_finishes(large):
    first = lock("f", session=1, req=request(free_key(b"before")))
    large.run(first)
    large.entry(at=1_001)
    assert names_left(large) == "abcdef"
    refused = large.entry(keep_alive(1), lock("x", session=1), again(first), at=1_001)
    assert outcomes(refused)[1:] == [SessionEnded(), SessionEnded(), Lost(first_token(large))]


def first_token(machine):
    return machine.state.records[free_key(b"before")].token


def test_waiter_gets_a_lock_of_a_large_expired_session_before_the_cleanup_reaches_that_lock(large):
    waiting = large.wait("e")
    large.entry(at=1_001)
    large.entry()
    assert granted(large.last_answer(waiting))
    assert names_left(large) == "bcde"


def test_lock_counts_as_expired_while_its_session_is_still_being_cleaned_up(large):
    token = large.tokens("e")[0]
    large.entry(at=1_001)
    assert large.tokens("e") == []
    assert token in large.state.holds
    assert large.run(unlock(token)) == NotHeld()
    assert token not in large.state.holds


def test_session_close_is_answered_only_after_all_its_holds_are_released(large):
    closing = close(1)
    for turn in range(4):
        large.entry(*([closing] if turn == 0 else []))
        assert large.answers[closing.call] == ([Closed()] if turn == 3 else [])
    assert names_left(large) == ""


def test_closing_a_session_that_is_still_closing_reports_completion_only_to_the_second_call(large):
    first, second = close(1), close(1)
    large.entry(first)
    assert given(large.entry(second).answers, first) == [Superseded()]
    while large.state.ending_leases:
        large.entry()
    assert large.answers == {**large.answers, first.call: [Superseded()], second.call: [Closed()]}


def test_request_to_close_a_session_is_answered_once_even_if_it_is_in_the_raft_log_twice(large):
    closing = close(1)
    large.entry(closing)
    large.entry(closing)
    while large.state.ending_leases:
        large.entry()
    assert large.answers[closing.call] == [Closed()]


def test_limit_on_locks_released_per_log_entry_is_shared_by_all_sessions_being_closed(machine, small_bounds):
    for session in (1, 2):
        machine.session()
        machine.hold(*(f"{session}a", f"{session}b"), session=session)
    machine.entry(close(1), close(2))
    assert list(machine.names()) == ["2a", "2b"]
    machine.entry()
    assert list(machine.names()) == []


def test_locks_acquired_together_are_released_together_when_their_session_expires(machine, small_bounds):
    session = machine.session(1_000)
    for names in ("a", "bc", "d"):
        machine.hold(*names, session=session)
    left = []
    for _ in range(3):
        machine.entry(at=1_001)
        left.append("".join(machine.names()))
    assert left == ["bcd", "d", ""]


def test_late_keep_alive_saves_a_session_that_has_not_been_expired_yet_before_version_9(small_bounds):
    """The session is still fully valid, so even a late keep-alive saves it."""
    machine = Machine(version=8)
    first, second = machine.session(1_000), machine.session(1_001)
    machine.hold("jobs")
    for _ in range(3):
        machine.wait("jobs", session=first)
    token = machine.hold("mail", session=second)
    assert machine.run(keep_alive(second), at=2_000) == Kept(1_001)
    machine.entry()
    assert list(machine.state.leases) == [second]
    assert machine.tokens("mail") == [token]


def test_retrying_an_open_session_request_does_not_revive_the_expired_session(machine, small_bounds):
    ask = open_session(1_000)
    machine.run(ask)
    for name in "abc":
        machine.hold(name, session=1)
    assert machine.run(again(ask), at=1_001) == SessionEnded()
    assert list(machine.state.leases) == [1]


def test_waiter_of_a_closing_session_is_not_granted_a_released_lock(machine, small_bounds):
    """The session has begun to end, but this entry has removed only two of its three waiters."""
    session = machine.session()
    token = machine.hold("jobs")
    waiting = [machine.wait("jobs", session=session) for _ in range(3)]
    other = machine.wait("jobs")
    machine.entry(close(session), unlock(token))
    assert [machine.last_answer(ask) for ask in waiting] == [SessionEnded(), SessionEnded(), Queued(2)]
    machine.entry()
    assert machine.last_answer(waiting[2]) == SessionEnded()
    assert granted(machine.last_answer(other))


def test_queued_lock_request_can_be_cancelled_while_its_expired_session_is_still_being_cleaned_up(large):
    large.entry(at=1_001)
    (waiter,) = large.state.waiters.values()
    assert large.run(cancel(waiter.key)) == Cancelled()


def test_client_sessions_without_locks_all_expire_in_one_log_entry(machine, small_bounds):
    for _ in range(5):
        machine.session(1_000)
    machine.entry(at=1_001)
    assert machine.state.leases == {}
    assert machine.run(is_locked("jobs")).holders == ()


def test_try_lock_gets_a_lock_whose_expired_session_is_still_being_cleaned_up(large):
    large.entry(at=1_001)
    assert granted(large.run(lock("e")))
