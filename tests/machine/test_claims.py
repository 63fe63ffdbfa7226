"""Tests waiters without a request ID, which are granted only when their node claims the lock."""

from typing import Any

import pytest

from lockd.machine.commands import GENERATED_DIGEST, Acquire
from lockd.machine.constants import NODE_LEASE_MS
from lockd.machine.outcomes import Granted, HeldByOther, Queued, TimedOut, Withdrawn
from lockd.machine.versions import CLAIMS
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
    slots,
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


def test_hold_in_a_session_is_not_withdrawn_with_its_call(machine):
    """Its program may have found the hold among those of its session, and may be working under it."""
    token = machine.hold("jobs")
    ask = wait_without_id(machine, session=machine.session())
    machine.entry(unlock(token), ask, withdraw(ask))
    assert machine.tokens("jobs") == [token + 1]


def test_unclaimed_offer_ends_with_the_wait(machine):
    token = machine.hold("jobs")
    ask = wait_without_id(machine, wait_ms=1_000)
    machine.run(unlock(token))
    assert isinstance(machine.run(ask, at=1_001), TimedOut)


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
