"""Tests Convert, TakeOver and Ask, and when a hold counts as wanted."""

import pytest

from lockd.machine import commands as c
from lockd.machine.outcomes import (
    Cancelled,
    EventKind,
    HeldByOther,
    HoldAsked,
    HoldBusy,
    Lost,
    NotHeld,
    OverQuota,
    SessionEnded,
    TooFewSlots,
)
from lockd.machine.tables import Asked
from tests.machine.driver import (
    again,
    call,
    cancel,
    convert,
    granted,
    lock,
    renew,
    request,
    set_size,
    shared,
    slots,
    take_over,
    tree,
    unlock,
    withdraw,
)


def check(machine, name, token):
    return machine.run(c.CheckToken(call=call(), name=name, token=token))


def test_upgrade_to_an_exclusive_lock_is_granted_ahead_of_waiting_writers(machine):
    old = machine.hold(shared("a"))
    writer = machine.wait("a")
    assert machine.run(convert(old, "a")).token > old
    assert machine.waits(writer)


def test_upgrade_to_an_exclusive_lock_is_refused_while_another_reader_holds_it(machine):
    mine, other = machine.hold(shared("a")), machine.hold(shared("a"))
    upgrade = convert(mine, "a")
    outcome = machine.run(upgrade)
    assert isinstance(outcome, HeldByOther)
    assert [holder.token for holder in outcome.conflict.holders] == [other]
    assert machine.run(again(upgrade)) == outcome
    assert machine.tokens("a") == [mine, other]


def test_downgrade_to_a_shared_lock_admits_readers_and_keeps_the_lease(machine):
    old = machine.hold("a", ttl_ms=1_000, lock_delay_ms=500)
    reader = machine.wait(shared("a"))
    assert machine.run(convert(old, shared("a")), at=400).lease_remaining_ms == 600
    assert granted(machine.last_answer(reader))
    assert not machine.state.delays


def test_prefix_lock_converts_to_a_lock_on_one_name_without_waiting(machine):
    old = machine.hold(tree("db/"))
    same, other = machine.wait("db/1"), machine.wait("db/2")
    assert granted(machine.run(convert(old, "db/1")))
    assert machine.waits(same)
    assert granted(machine.last_answer(other))


def test_holder_that_changes_its_slot_count_keeps_its_slot_numbers_even_after_the_semaphore_shrinks(machine):
    first, old = machine.hold(slots("gpu", 2, of=4)), machine.hold(slots("gpu", 2, of=4))
    machine.run(unlock(first), set_size("gpu", 1))
    assert machine.run(convert(old, slots("gpu", 4))) == TooFewSlots("gpu", 4, 1)
    more = machine.run(convert(old, slots("gpu", 3))).token
    assert machine.slots_of(more) == (0, 2, 3)
    assert machine.slots_of(machine.run(convert(more, slots("gpu", 2))).token) == (0, 2)


@pytest.mark.parametrize("replace_hold", [lambda token: convert(token, shared("a")), take_over])
class TestBothCommands:
    def test_lock_conversion_or_takeover_invalidates_the_old_fencing_token_and_is_idempotent(
        self, machine, replace_hold
    ):
        old = machine.hold("a", ttl_ms=1_000)
        command = replace_hold(old)
        outcome = machine.run(command)
        assert machine.run(again(command)) == outcome
        assert machine.run(renew(old, 5_000)) == machine.run(replace_hold(old)) == NotHeld()
        assert isinstance(machine.run(unlock(old)), NotHeld)
        assert machine.tokens("a") == [outcome.token] == [old + 1]
        machine.run(unlock(outcome.token))
        assert machine.run(again(command)) == machine.run(cancel(command)) == Lost(outcome.token)

    def test_lock_is_never_free_during_a_conversion_or_takeover(self, machine, replace_hold):
        old = machine.hold("a")
        waiter = machine.wait("a")
        released, new = machine.entry(replace_hold(old)).events
        assert (released.kind, released.token, released.replaced_by) == (EventKind.RELEASED, old, new.token)
        assert (new.kind, new.replaces) == (EventKind.GRANTED, old)
        assert machine.waits(waiter)

    def test_cancelling_does_not_undo_a_completed_lock_conversion_or_takeover(self, machine, replace_hold):
        first = lock("a")
        command = replace_hold(machine.run(first).token)
        outcome = machine.run(command)
        assert machine.run(withdraw(command), withdraw(first), cancel(first), cancel(command)) == outcome
        assert machine.tokens("a") == [outcome.token]

    def test_lock_conversion_or_takeover_that_arrives_after_its_cancellation_changes_nothing(
        self, machine, replace_hold
    ):
        old = machine.hold("a")
        command = replace_hold(old)
        assert machine.run(cancel(command)) == machine.run(command) == Cancelled()
        assert machine.tokens("a") == [old]

    def test_lock_acquired_twice_reentrantly_cannot_be_converted_or_taken_over(self, machine, replace_hold):
        how = {"session": machine.session(), "agent": "p", "reentrant": True}
        machine.hold("a", **how)
        assert machine.run(replace_hold(machine.hold("a", **how))) == HoldBusy()

    def test_request_to_release_a_lock_survives_a_conversion_or_takeover(self, machine, replace_hold):
        old = machine.hold("a")
        asked = machine.run(c.Ask(call=call(), token=old, caller="bo", reason="deploy")).asked
        assert check(machine, "a", machine.run(replace_hold(old)).token).asked == asked


def test_designated_receiver_can_redeem_a_lock_handover_ticket_only_once(machine):
    ticket = machine.run(take_over(machine.hold(slots("gpu", 2, of=4)), heir="worker")).token
    assert machine.run(take_over(ticket, caller="stranger")) == NotHeld()
    assert machine.run(convert(ticket, "gpu", caller="worker")) == NotHeld()
    assert machine.run(take_over(ticket, caller="worker", session=99)) == SessionEnded()
    assert machine.run(take_over(ticket, caller="worker")).slots[0].held == (0, 1)
    assert machine.run(take_over(ticket, caller="worker")) == NotHeld()


def test_lock_being_handed_over_outlives_the_holders_session_until_its_own_lease_expires(machine):
    machine.run(take_over(machine.hold("a", session=machine.session(100)), ttl_ms=1_000))
    waiter = machine.wait("a")
    machine.entry(at=1_000)
    assert machine.waits(waiter)
    machine.entry(at=1_001)
    assert granted(machine.last_answer(waiter))


def test_lock_conversion_or_takeover_counts_only_added_locks_toward_a_quota(machine):
    token = machine.hold("db/1")
    for whose, most in ({"prefix": "db/"}, 1), ({"identity": "worker"}, 0):
        machine.run(
            c.SetQuota(call=call(), request=request(), bounds=(c.QuotaLimit(c.QuotaResource.HOLDS, most),), **whose)
        )
    assert isinstance(machine.run(convert(token, "db/1", "db/2")), OverQuota)
    token = machine.run(convert(token, "db/2")).token
    token = machine.run(take_over(token, heir="worker")).token
    assert machine.run(take_over(token, caller="worker")).usage.identity == "worker"


def test_asking_a_holder_again_to_release_returns_the_original_request_even_after_a_restart(machine):
    token = machine.hold("a")
    first = HoldAsked(Asked("deploy", "ops", "bo", 5))
    assert machine.run(c.Ask(call=call(), token=token, caller="bo", reason="deploy", owner="ops"), at=5) == first
    machine.restart()
    assert machine.run(c.Ask(call=call(), token=token, caller="cy", reason="backup")) == first
    assert [event.kind for event in machine.events] == [EventKind.GRANTED, EventKind.ASKED]
    assert machine.run(c.Ask(call=call(), token=token + 1, caller="bo")) == NotHeld()


def test_held_lock_is_reported_as_wanted_only_while_it_blocks_a_waiter(machine):
    token = machine.hold(shared("db/1"))
    machine.hold("b")
    machine.wait(shared("db/1"), "b")
    assert not check(machine, "db/1", token).wanted
    freeze = machine.wait(tree("db/"))
    assert check(machine, "db/1", token).wanted
    machine.run(cancel(freeze))
    assert not check(machine, "db/1", token).wanted


def test_semaphore_holder_is_told_of_a_waiter_only_if_the_waiter_could_use_its_slot(machine):
    low, high = machine.hold(slots("gpu", of=2)), machine.hold(slots("gpu", of=2))
    machine.wait(slots("gpu", of=1))
    assert [check(machine, "gpu", token).wanted for token in (low, high)] == [True, False]
