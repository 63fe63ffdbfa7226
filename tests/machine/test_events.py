"""Tests the events that watchers receive: their content, their order and their consecutive revisions."""

import pytest

from lockd.machine.outcomes import Applied, Event, EventKind
from tests.machine.driver import (
    Machine,
    again,
    break_lock,
    cancel,
    close,
    exclusive,
    keep_alive,
    lock,
    open_node,
    read_lock,
    renew,
    shared,
    unlock,
    withdraw,
)


def told(applied: Applied):
    """Returns each event as a (kind, lock names) pair."""
    return [(event.kind.name, "".join(want.name for want in event.wants)) for event in applied.events]


def test_granted_event_reports_the_owner_locks_and_fencing_token(machine):
    applied = machine.entry(lock("jobs", shared("mail"), owner="ann", reason="nightly"), at=100)
    assert applied.events == (
        Event(
            revision=1,
            kind=EventKind.GRANTED,
            wants=(exclusive("jobs"), shared("mail")),
            clock_ms=100,
            token=1,
            owner="ann",
            reason="nightly",
            since_ms=100,
        ),
    )


def test_wait_emits_one_waiting_event_and_then_a_granted_event(machine):
    machine.hold("a")
    asked = lock("a", wait_ms=-1)
    assert told(machine.entry(asked)) == [("WAITING", "a")]
    assert told(machine.entry(again(asked, attempt=2))) == []
    assert told(machine.entry(unlock(1))) == [("RELEASED", "a"), ("GRANTED", "a")]


@pytest.mark.parametrize(
    ("leave", "why"),
    [
        (lambda machine, ask: [cancel(ask)], "cancelled"),
        (lambda machine, ask: [withdraw(ask)], "withdrawn"),
        (lambda machine, ask: [close(1)], "session ended"),
        (lambda machine, ask: [open_node(4, 41)], "node gone"),
    ],
)
def test_event_for_leaving_the_lock_queue_reports_why_the_wait_ended(machine: Machine, leave, why):
    session = machine.session()
    machine.hold("a")
    machine.run(open_node(4, 40))
    node = open_node(4, 40).call
    how = {"session": session} if why == "session ended" else {"call": node} if why == "node gone" else {}
    ask = machine.wait("a", **how)
    (event,) = machine.entry(*leave(machine, ask)).events
    assert (event.kind, event.reason) == (EventKind.LEFT, why)


def test_timed_out_waiter_emits_a_left_event_with_the_reason(machine: Machine):
    machine.hold("a")
    machine.wait("a", wait_ms=10)
    (event,) = machine.entry(at=11).events
    assert (event.kind, event.reason, event.clock_ms) == (EventKind.LEFT, "timed out", 11)


@pytest.mark.parametrize(
    ("end", "what"),
    [
        (lambda ask: [unlock(1)], EventKind.RELEASED),
        (lambda ask: [cancel(ask)], EventKind.RELEASED),
        (lambda ask: [withdraw(ask)], EventKind.RELEASED),
        (lambda ask: [break_lock(1)], EventKind.BROKEN),
        (lambda ask: [], EventKind.EXPIRED),
    ],
)
def test_watch_event_says_why_a_lock_is_no_longer_held(machine: Machine, end, what):
    ask = lock("a", ttl_ms=1_000, owner="ann")
    machine.run(ask)
    commands = end(ask)
    (event,) = machine.entry(*commands, at=0 if commands else 1_001).events
    assert (event.kind, event.token, event.owner) == (what, 1, "ann")


def test_forced_release_event_reports_the_operator_and_reason(machine):
    machine.hold("a", owner="ann")
    ask = break_lock(1, reason="stuck", by="operator", caller="ops", credential="token 3")
    (event,) = machine.entry(ask).events
    assert (event.owner, event.by, event.reason) == ("ann", "operator", "stuck")
    assert (event.by_identity, event.by_credential) == ("ops", "token 3")


def test_end_of_a_lock_delay_emits_an_event_for_each_name(machine):
    machine.hold("a", "b", ttl_ms=10, lock_delay_ms=100)
    machine.wait("a")
    machine.entry(at=11)
    assert told(machine.entry(at=112)) == [("DELAY_ENDED", "a"), ("DELAY_ENDED", "b"), ("GRANTED", "a")]


def test_session_close_emits_events_for_ended_waits_then_releases_then_grants(machine):
    session = machine.session()
    machine.hold("a", session=session)
    machine.wait("a", session=session)
    machine.wait("a")
    applied = machine.entry(close(session))
    assert told(applied) == [("LEFT", "a"), ("RELEASED", "a"), ("GRANTED", "a")]
    assert [event.session for event in applied.events] == [session, session, 0]


def test_changing_a_reentrant_hold_count_emits_no_event(machine):
    how = {"session": machine.session(), "agent": "worker", "reentrant": True}
    machine.run(lock("a", **how))
    assert told(machine.entry(lock("a", **how), unlock(1))) == []
    assert told(machine.entry(unlock(1))) == [("RELEASED", "a")]


def test_commands_that_change_no_lock_emit_no_events(machine):
    session = machine.session()
    machine.hold("a", ttl_ms=5_000)
    quiet = [renew(1, 9_000), keep_alive(session), lock("a"), unlock(99), cancel(lock("b")), open_node(1, 7)]
    assert told(machine.entry(*quiet)) == []


def test_event_revisions_are_consecutive_across_leader_changes_and_restarts():
    machine = Machine()
    for turn in range(4):
        machine.entry(lock("a", "b", ttl_ms=10), read_lock("c", ttl_ms=10), lock("a", wait_ms=5), at=20 * turn)
        machine.entry(at=20 * turn + 11)
        machine.begin(machine.epoch + 1)
        machine.restart()
    assert len(machine.events) == 24
    assert [event.revision for event in machine.events] == list(range(1, 25))
    assert machine.state.scalars.revision == 24


def test_log_entry_from_a_previous_leader_emits_no_lock_events(machine):
    machine.begin(2)
    assert machine.entry(lock("a"), epoch=1).events == ()
    assert machine.state.scalars.revision == 0
