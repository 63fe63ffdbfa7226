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


def test_lock_flagged_in_use_still_refuses_takeover_after_a_wait_a_conversion_and_a_restart(machine):
    first = machine.hold("a")
    machine.wait("a", in_use=True)
    machine.restart()
    machine.run(unlock(first))
    token = machine.run(convert(machine.tokens("a")[0], "b")).token
    machine.restart()
    assert machine.run(take_over(token)) == NotHeld()
    assert machine.tokens("b") == [token]


def test_holder_can_hand_over_a_lock_flagged_in_use_to_only_one_receiver(machine):
    ticket = machine.run(take_over(machine.hold("a", in_use=True), by_holder=True)).token
    received = machine.run(take_over(ticket, in_use=True)).token
    assert machine.run(take_over(received)) == NotHeld()


def test_designated_receiver_cannot_take_over_a_lock_in_use_by_claiming_to_be_its_holder(machine):
    token = machine.run(take_over(machine.hold("a"), in_use=True, heir="bob")).token
    assert machine.run(take_over(token, caller="bob", by_holder=True)) == NotHeld()


@pytest.mark.parametrize(("is_global", "outcome"), [(True, Deadlock), (False, Queued)])
def test_deadlock_detection_matches_agent_names_across_sessions_only_for_global_agents(machine, is_global, outcome):
    machine.hold("a", session=machine.session(), agent="main", global_agent=is_global)
    again = lock("a", session=machine.session(), agent="main", global_agent=is_global, wait_ms=-1)
    assert isinstance(machine.run(again), outcome)


def test_cross_session_agent_reenters_and_releases_a_lock_only_in_the_session_that_holds_it(machine):
    own, other = machine.session(), machine.session()
    how: dict[str, Any] = {"agent": "main", "global_agent": True, "reentrant": True}
    token = machine.hold("a", session=own, **how)
    assert isinstance(machine.run(lock("a", session=other, **how)), HeldByOther)
    assert machine.run(lock("a", session=own, **how)).token == token
    for session, outcome in (other, NotHeld), (own, Released):
        release = c.Release(call=call(), request=request(), session=session, agent="main", name="a")
        assert isinstance(machine.run(release), outcome)


@pytest.mark.parametrize("target", ["db/a", tree("db/")])
def test_asking_for_release_by_old_fencing_token_and_name_reaches_a_twice_converted_lock(machine, target):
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


def test_older_state_machine_version_ignores_the_in_use_and_global_agent_flags():
    machine = machine_at(versions.MODES)
    old = machine.hold("a", in_use=True, global_agent=True)
    assert granted(machine.run(take_over(old, in_use=True, global_agent=True)))
    assert machine.run(ask(old, "a")) == NotHeld()
    assert [(hold.in_use, hold.global_agent) for hold in machine.state.holds.values()] == [(False, False)]
