"""Tests waiting calls. One incarnation of one node parks each call, and only that process delivers its grant."""

import pytest

from lockd.machine.constants import NODE_LEASE_MS
from lockd.machine.outcomes import Granted, Lost, Passed, Queued, Refusal, Superseded, TimedOut, Withdrawn
from lockd.machine.tables import NodeKey
from lockd.machine.versions import RESENT_ATTEMPTS
from tests.machine.driver import (
    FOREVER,
    Machine,
    again,
    call,
    given,
    granted,
    lock,
    open_node,
    outcomes,
    unlock,
    whole,
    withdraw,
)
from tests.machine.expiry import more_is_due


@pytest.fixture
def parked(machine):
    """Returns a machine in which `jobs` is held under token 1, and the first attempt at a request that waits for it."""
    machine.hold("jobs")
    return machine, machine.wait("jobs", attempt=1)


# -- attempts


def test_retry_of_a_waiting_lock_request_receives_the_grant_instead_of_the_original_call(parked):
    machine, first = parked
    second = again(first, attempt=2)
    applied = machine.entry(second)
    assert given(applied.answers, first) == [Superseded()]
    assert given(applied.answers, second) == [Queued(0)]
    machine.run(unlock(1))
    assert machine.answers[first.call] == [Queued(0), Superseded()]
    assert machine.answers[second.call] == [Queued(0), Granted(2, 0)]


def test_retry_keeps_its_queue_position(parked):
    machine, first = parked
    behind = machine.wait("jobs")
    second = again(first, attempt=2)
    assert machine.run(second) == Queued(0)
    machine.run(unlock(1))
    assert granted(machine.last_answer(second))
    assert machine.waits(behind)


def test_retry_with_the_same_attempt_number_takes_over_the_wait(parked):
    """gRPC's own retries send the same bytes again."""
    machine, first = parked
    second = again(first)
    assert machine.run(second) == Queued(0)
    machine.run(unlock(1))
    assert machine.last_answer(first) == Superseded()
    assert granted(machine.last_answer(second))


def test_retry_with_the_same_attempt_number_is_superseded_before_version_11():
    machine = Machine(version=RESENT_ATTEMPTS - 1)
    machine.hold("jobs")
    assert machine.run(again(machine.wait("jobs", attempt=1))) == Superseded()


def test_delayed_lock_request_does_not_displace_its_latest_retry_from_the_queue(parked):
    """A later attempt overtook it in flight, so nobody waits for its answer any more."""
    machine, first = parked
    second = again(first, attempt=2)
    machine.run(second)
    before = whole(machine.state)
    late = again(first, node=3, attempt=1)
    assert machine.run(late) == Superseded()
    assert whole(machine.state) == before
    machine.run(unlock(1))
    assert granted(machine.last_answer(second))


def test_unnumbered_retry_of_a_waiting_lock_request_is_always_treated_as_the_newest_attempt(parked):
    machine, first = parked
    calls = [again(first, attempt=attempt) for attempt in (7, 0, 0)]
    for ask in calls:
        assert machine.run(ask) == Queued(0)
    assert [machine.answers[ask.call][-1] for ask in (first, *calls)] == [Superseded()] * 3 + [Queued(0)]
    assert machine.run(again(first, attempt=8)) == Superseded()


def test_duplicate_of_a_waiting_lock_request_returns_queued_and_changes_no_state(parked):
    machine, first = parked
    before = whole(machine.state)
    assert machine.run(first) == Queued(0)
    assert whole(machine.state) == before


def test_reported_lock_wait_time_restarts_on_a_client_retry_but_not_on_a_duplicate_log_entry(parked):
    machine, first = parked
    second = again(first, attempt=2)
    machine.run(second, at=1_000)
    machine.run(second, at=2_000)
    machine.run(unlock(1), at=5_000)
    assert machine.last_answer(second) == Granted(2, 0, waited_ms=4_000)


def test_retry_keeps_the_wait_deadline_of_the_first_attempt(machine):
    machine.hold("jobs")
    first = machine.wait("jobs", wait_ms=1_000)
    second = again(first, attempt=2)
    machine.run(second, at=800)
    machine.entry(at=1_001)
    assert isinstance(machine.last_answer(second), TimedOut)
    assert machine.answers[first.call] == [Queued(0), Superseded()]


def test_only_the_latest_retry_of_a_waiting_lock_request_receives_the_grant(parked):
    machine, first = parked
    attempts = [first, *(again(first, node=node, attempt=number) for number, node in ((2, 2), (3, 3), (4, 1)))]
    for ask in attempts[1:]:
        machine.run(ask)
    machine.run(unlock(1))
    assert [granted(machine.last_answer(ask)) for ask in attempts] == [False, False, False, True]


# -- withdrawals: a call without a session has ended, and its node withdraws the request


def test_withdrawn_waiter_leaves_the_queue(parked):
    machine, ask = parked
    assert machine.run(withdraw(ask)) == Passed()
    assert machine.last_answer(ask) == Withdrawn()
    assert not machine.waits(ask)
    assert machine.run(again(ask)) == Withdrawn()


def test_lock_whose_grant_never_reached_its_client_passes_to_the_next_waiter_immediately(machine):
    machine.hold("jobs")
    ask = machine.wait("jobs", ttl_ms=5_000, lock_delay_ms=60_000)
    waiting = machine.wait("jobs")
    machine.run(unlock(1))
    machine.run(withdraw(ask))
    assert granted(machine.last_answer(waiting))
    assert machine.run(again(ask)) == Withdrawn()


def test_lock_granted_without_waiting_is_released_if_its_caller_disconnects_during_the_call(machine):
    ask = lock("jobs")
    machine.run(ask)
    assert list(machine.names()) == ["jobs"]
    machine.run(withdraw(ask))
    assert list(machine.names()) == []


def test_abandoning_the_first_attempt_of_a_lock_request_does_not_affect_its_retry(parked):
    """The client has retried through another node, and that attempt has taken over."""
    machine, first = parked
    second = again(first, attempt=2)
    machine.run(second)
    before = whole(machine.state)
    assert machine.run(withdraw(first)) == Passed()
    assert whole(machine.state) == before
    machine.run(unlock(1))
    assert granted(machine.last_answer(second))
    machine.run(withdraw(first))
    assert machine.tokens("jobs") == [2]


def test_disconnect_does_not_release_a_lock_whose_grant_was_sent_in_response_to_a_retry(parked):
    """The client may have received the lock through that answer, although the original call never did."""
    machine, first = parked
    machine.run(unlock(1))
    told = again(first, attempt=2)
    assert granted(machine.run(told))
    for ended in (first.call, told.call):
        machine.run(withdraw(first, ended=ended))
    assert machine.tokens("jobs") == [2]


def test_withdrawing_a_granted_request_frees_the_lock_even_if_the_request_was_proposed_twice(parked):
    """It is still the same call, and only its node knows whether the client received the answer."""
    machine, ask = parked
    machine.run(unlock(1))
    assert granted(machine.run(ask))
    machine.run(withdraw(ask))
    assert list(machine.names()) == []


def test_disconnect_does_not_remove_locks_or_waiters_that_belong_to_a_session(machine):
    session = machine.session()
    holding = lock("jobs", session=session)
    machine.run(holding)
    waiting = machine.wait("jobs", session=session)
    before = whole(machine.state)
    machine.entry(withdraw(holding), withdraw(waiting))
    assert whole(machine.state) == before


def test_lock_request_is_still_queued_if_its_callers_disconnect_is_applied_first(machine):
    """The node later sees that the request is waiting, and withdraws it again."""
    machine.hold("jobs")
    ask = lock("jobs", wait_ms=-1)
    assert outcomes(machine.entry(withdraw(ask), ask)) == [Passed(), Queued(0)]
    machine.run(withdraw(ask))
    assert not machine.waits(ask)


def test_withdrawing_a_lock_request_after_its_lock_was_released_changes_nothing(machine):
    ask = lock("jobs")
    machine.run(ask)
    machine.run(unlock(1))
    before = whole(machine.state)
    machine.run(withdraw(ask))
    assert whole(machine.state) == before
    assert machine.run(again(ask)) == Lost(1)


# -- nodes: each incarnation has a lease, under which it parks calls


def test_acquire_through_a_node_without_a_node_lease_is_refused(machine):
    stranger = lock("jobs", call=call(4, 40))
    before = whole(machine.state)
    assert machine.run(stranger) is Refusal.STALE_NODE
    assert whole(machine.state) == before
    assert outcomes(machine.entry(open_node(4, 40), stranger)) == [Passed(), Granted(1, 0)]


def test_lock_request_stays_queued_when_its_retry_through_an_unregistered_node_is_refused(parked):
    machine, first = parked
    assert machine.run(again(first, node=4, attempt=2)) is Refusal.STALE_NODE
    assert machine.waits(first)


@pytest.fixture
def node_4(machine):
    """Gives incarnation 40 of node 4 a lease from time 0, and parks one call without a session and one in a long
    session.
    """
    machine.run(open_node(4, 40))
    machine.hold("jobs")
    session = machine.session(FOREVER)
    return machine, machine.wait("jobs", call=call(4, 40)), machine.wait("jobs", call=call(4, 40), session=session)


def test_lock_requests_waiting_through_a_dead_node_are_dropped_unless_they_belong_to_a_session(node_4):
    machine, ask, in_session = node_4
    machine.entry(at=NODE_LEASE_MS)
    assert machine.waits(ask)
    machine.entry(at=NODE_LEASE_MS + 1)
    assert machine.last_answer(ask) == Withdrawn()
    assert machine.waits(in_session)
    assert machine.run(lock("mail", call=call(4, 40))) is Refusal.STALE_NODE


def test_lock_request_stays_queued_while_the_node_that_received_it_keeps_reporting_it_is_alive(node_4):
    machine, ask, _ = node_4
    for turn in range(1, 10):
        assert machine.run(open_node(4, 40), at=turn * NODE_LEASE_MS) == Passed()
    assert machine.waits(ask)


def test_node_restart_drops_the_lock_requests_waiting_on_that_node_unless_they_have_a_session(node_4):
    machine, ask, in_session = node_4
    machine.run(open_node(4, 41))
    assert machine.last_answer(ask) == Withdrawn()
    assert machine.waits(in_session)
    assert {key for key in machine.state.nodes if key.node == 4} == {NodeKey(4, 41)}


def test_wait_retried_through_another_node_survives_a_restart_of_the_first(node_4):
    machine, ask, _ = node_4
    moved = again(ask, node=1, attempt=2)
    machine.run(moved)
    machine.run(open_node(4, 41))
    assert machine.waits(moved)
    machine.run(unlock(1))
    assert granted(machine.last_answer(moved))


def test_lock_stays_held_after_the_node_it_was_acquired_through_goes_down(machine):
    machine.run(open_node(4, 40))
    machine.run(lock("jobs", call=call(4, 40)))
    machine.entry(at=NODE_LEASE_MS + 1)
    assert machine.tokens("jobs") == [1]


def test_retried_lock_request_returns_the_fencing_token_granted_before_its_node_restarted(node_4):
    """The caller may have died with the node. Anyone who repeats the request learns the fencing token."""
    machine, ask, _ = node_4
    machine.run(unlock(1))
    machine.run(open_node(4, 41))
    assert machine.run(again(ask, attempt=2)) == Granted(2, 0)


def test_lock_requests_waiting_on_a_dead_node_are_removed_in_limited_batches(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.transaction.REMOVALS_PER_ENTRY", 2)
    machine.run(open_node(4, 40))
    machine.hold("jobs")
    asked = [machine.wait("jobs", call=call(4, 40)) for _ in range(3)]
    machine.entry(at=NODE_LEASE_MS + 1)
    assert [machine.waits(ask) for ask in asked] == [False, False, True]
    assert more_is_due(machine.state)
    refused = machine.entry(lock("mail", call=call(4, 40)), open_node(4, 41))
    assert outcomes(refused)[1:] == [Refusal.STALE_NODE, Passed()]
    assert not more_is_due(machine.state)


def test_node_whose_lease_expired_gets_a_new_one_only_after_its_queued_lock_requests_are_removed(machine, monkeypatch):
    monkeypatch.setattr("lockd.machine.transaction.REMOVALS_PER_ENTRY", 1)
    machine.run(open_node(4, 40))
    machine.hold("jobs")
    for _ in range(3):
        machine.wait("jobs", call=call(4, 40))
    machine.entry(at=NODE_LEASE_MS + 1)
    assert machine.run(open_node(4, 40)) is Refusal.STALE_NODE
    assert machine.run(open_node(4, 40)) == Passed()
    assert NodeKey(4, 40) in machine.state.nodes
