"""Tests holds that are in use, agents that span sessions, and asks that follow conversions."""

from typing import Any

import pytest

from lockd.machine import commands as c
from lockd.machine import versions
from lockd.machine.outcomes import Deadlock, HeldByOther, HoldAsked, NotHeld, Queued, Released
from tests.machine.driver import Machine, call, convert, granted, lock, request, shared, take_over, tree, unlock


def machine_at(version):
    machine = Machine(version=version)
    machine.begin(2, version=version)
    return machine


@pytest.fixture
def machine():
    return machine_at(versions.HOLDERS)


def ask(token, name=""):
    return c.Ask(call=call(), token=token, caller="bob", reason="deploy", name=name)


def test_lock_keeps_its_takeover_protection_through_queueing_conversion_and_restart(machine):
    first = machine.hold("a")
    machine.wait("a", in_use=True)
    machine.restart()
    machine.run(unlock(first))
    token = machine.run(convert(machine.tokens("a")[0], "b")).token
    machine.restart()
    assert machine.run(take_over(token)) == NotHeld()
    assert machine.tokens("b") == [token]


def test_lock_handed_over_by_its_holder_cannot_be_taken_from_the_receiver_that_is_using_it(machine):
    ticket = machine.run(take_over(machine.hold("a", in_use=True), by_holder=True)).token
    received = machine.run(take_over(ticket, in_use=True)).token
    assert machine.run(take_over(received)) == NotHeld()


def test_recipient_of_a_lock_handoff_cannot_take_a_lock_still_in_use_by_posing_as_its_holder(machine):
    token = machine.run(take_over(machine.hold("a"), in_use=True, heir="bob")).token
    assert machine.run(take_over(token, caller="bob", by_holder=True)) == NotHeld()


@pytest.mark.parametrize(("is_global", "outcome"), [(True, Deadlock), (False, Queued)])
def test_self_deadlock_across_two_sessions_is_detected_only_if_the_caller_id_is_marked_global(
    machine, is_global, outcome
):
    machine.hold("a", session=machine.session(), agent="main", global_agent=is_global)
    again = lock("a", session=machine.session(), agent="main", global_agent=is_global, wait_ms=-1)
    assert isinstance(machine.run(again), outcome)


def test_thread_with_two_sessions_can_reenter_or_release_a_lock_only_in_the_session_holding_it(machine):
    own, other = machine.session(), machine.session()
    how: dict[str, Any] = {"agent": "main", "global_agent": True, "reentrant": True}
    token = machine.hold("a", session=own, **how)
    assert isinstance(machine.run(lock("a", session=other, **how)), HeldByOther)
    assert machine.run(lock("a", session=own, **how)).token == token
    for session, outcome in (other, NotHeld), (own, Released):
        release = c.Release(call=call(), request=request(), session=session, agent="main", name="a")
        assert isinstance(machine.run(release), outcome)


@pytest.mark.parametrize("target", ["db/a", tree("db/")])
def test_holder_can_be_asked_to_release_a_converted_lock_by_its_name_and_original_fencing_token(machine, target):
    old = machine.hold("db/a")
    new = machine.run(convert(machine.run(convert(old, shared("db/a"))).token, target)).token
    assert machine.run(ask(old)) == NotHeld()
    assert isinstance(machine.run(ask(old, "db/a")), HoldAsked)
    assert machine.state.holds[new].asked.reason == "deploy"


def test_asking_a_former_holder_to_release_a_lock_does_not_reach_the_next_holder(machine):
    old = machine.hold("a")
    machine.run(unlock(old))
    machine.hold("a")
    assert machine.run(ask(old, "a")) == NotHeld()


def test_older_state_machine_version_ignores_newer_lock_options_such_as_takeover_protection():
    machine = machine_at(versions.MODES)
    old = machine.hold("a", in_use=True, global_agent=True)
    assert granted(machine.run(take_over(old, in_use=True, global_agent=True)))
    assert machine.run(ask(old, "a")) == NotHeld()
    assert [(hold.in_use, hold.global_agent) for hold in machine.state.holds.values()] == [(False, False)]
