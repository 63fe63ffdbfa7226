"""Tests that lapsed leases which wait to be removed neither delay other requests nor come back to life."""

from typing import Any

import pytest

from lockd.machine import commands as c
from lockd.machine.constants import CLEARED_PER_ENTRY, NAMES_PER_ENTRY, NAMES_PER_REQUEST_MAX, SWEPT_PER_ENTRY
from lockd.machine.outcomes import (
    EventKind,
    Granted,
    HeldByOther,
    HoldPage,
    Kept,
    Lost,
    NotHeld,
    SessionEnded,
    TokenState,
)
from lockd.machine.state import State
from lockd.machine.versions import LAPSES, LATE_RELEASES
from lockd.raft import codec
from tests.machine.driver import (
    SHARED,
    Wanted,
    again,
    call,
    close,
    convert,
    ended,
    granted,
    keep_alive,
    lock,
    open_session,
    outcomes,
    renew,
    shared_tree,
    slots,
    stop,
    take_over,
    tree,
    unlock,
    whole,
)
from tests.machine.farm import Farm

CROWD, TTL_MS, LATE_MS = 19 * CLEARED_PER_ENTRY, 1_000, 2_000

BLOCKED: dict[str, tuple[list[Wanted], list[Wanted]]] = {
    "lock": (["x"], ["x"]),
    "readers": ([c.Want("x", SHARED)] * 3, ["x"]),
    "set": (["x", "y"], ["x", "y"]),
    "semaphore": ([slots("x", of=3)] * 3, [slots("x", 2, of=3)]),
    "tree": (["x/1", slots("x/2", of=1), shared_tree("x/3/")], [tree("x/")]),
    "beneath a tree": ([tree("x/")], ["x/1"]),
}
"""Each case has the wants of some holds that expire last, and the wants of a request that they block."""


def crowded(shape: str = "sessions", version: int = LAPSES) -> Farm:
    """Returns a state machine with locks that take many entries to expire, because their deadlines are all TTL_MS."""
    farm = Farm(version=version)
    count = {"TTLs": 0, "one session": 1, "sessions": 30}[shape]
    leases: list[dict[str, Any]] = [{"session": farm.session(TTL_MS)} for _ in range(count)] or [{"ttl_ms": TTL_MS}]
    farm.entry(*[lock(f"crowd/{number:04}", **leases[number % len(leases)]) for number in range(CROWD)])
    return farm


def last_lease(farm: Farm, shape: str = "sessions") -> dict[str, Any]:
    if shape == "TTLs":
        return {"ttl_ms": TTL_MS}
    return {"session": 1 if shape == "one session" else farm.session(TTL_MS)}


@pytest.mark.parametrize("shape", ["sessions", "TTLs", "one session"])
@pytest.mark.parametrize("case", BLOCKED)
@pytest.mark.parametrize("is_queued", [True, False])
@pytest.mark.slow
def test_request_is_granted_ahead_of_a_mass_expiry(shape, case, is_queued):
    farm, (held, wanted) = crowded(shape), BLOCKED[case]
    for want in held:
        farm.hold(want, **last_lease(farm, shape))
    request = lock(*wanted, wait_ms=-1 if is_queued else 0)
    if is_queued:
        farm.entry(request)
        farm.entry(at=LATE_MS)
        farm.entry()
    else:
        farm.entry(request, at=LATE_MS)
    assert granted(farm.last_answer(request))
    assert len(farm.state.holds) > CROWD - 2 * CLEARED_PER_ENTRY


@pytest.mark.parametrize("shape", ["sessions", "TTLs", "one session"])
def test_leases_that_block_nobody_all_end_in_small_entries(shape):
    farm = crowded(shape)
    assert CLEARED_PER_ENTRY >= NAMES_PER_REQUEST_MAX
    counts = [len(ended(farm.entry(at=LATE_MS))) for _ in range(CROWD // CLEARED_PER_ENTRY)]
    assert set(counts) == {CLEARED_PER_ENTRY}
    assert not farm.state.leases


def test_lease_that_is_not_overdue_survives_requests_during_a_mass_expiry():
    farm = crowded()
    token = farm.hold("x", ttl_ms=LATE_MS)
    waiter = farm.wait("x")
    assert isinstance(farm.run(lock("x"), at=LATE_MS), HeldByOther)
    farm.entry()
    assert farm.tokens("x") == [token]
    farm.entry(at=LATE_MS + 1)
    assert granted(farm.last_answer(waiter))


def test_new_request_that_ends_a_lapsed_hold_does_not_pass_its_waiter():
    farm = crowded()
    farm.hold("x", ttl_ms=TTL_MS)
    waiter = farm.wait("x")
    assert isinstance(farm.run(lock("x"), at=LATE_MS), HeldByOther)
    assert granted(farm.last_answer(waiter))


def test_lock_delay_applies_to_a_hold_that_a_request_ends():
    farm = crowded()
    farm.hold("x", ttl_ms=TTL_MS, lock_delay_ms=500)
    refused = farm.run(lock("x"), at=LATE_MS)
    assert isinstance(refused, HeldByOther)
    assert (refused.conflict.holders, refused.conflict.delayed_until_ms) == ((), LATE_MS + 500)


def test_conversion_ends_the_lapsed_readers_of_its_lock():
    farm = crowded()
    token = farm.hold("x", mode=SHARED)
    farm.hold("x", mode=SHARED, ttl_ms=TTL_MS)
    assert isinstance(farm.run(convert(token, "x"), at=LATE_MS), Granted)


@pytest.mark.slow
def test_every_try_lock_of_a_large_entry_ends_its_own_blocker():
    farm = crowded()
    answers = outcomes(farm.entry(*[lock(f"crowd/{number:04}") for number in range(CROWD)], at=LATE_MS))
    assert CROWD > CLEARED_PER_ENTRY + NAMES_PER_ENTRY
    assert all(map(granted, answers))


def test_waiters_of_lapsed_sessions_are_not_granted_and_do_not_delay_the_queue():
    farm = crowded()
    token = farm.hold("x")
    dead = [farm.wait("x", lock_delay_ms=500, **last_lease(farm)) for _ in range(3)]
    alive = farm.wait("x")
    farm.entry(unlock(token), at=LATE_MS)
    farm.entry()
    assert [farm.last_answer(waiter) for waiter in dead] == [SessionEnded()] * 3
    assert granted(farm.last_answer(alive))


def test_lapsed_waiter_behind_a_live_one_gives_up_the_slot_that_it_reserved():
    farm = crowded()
    farm.hold("busy")
    farm.wait(slots("x", of=2), "busy")
    farm.wait(slots("x", of=2), "busy", **last_lease(farm))
    waiter = farm.wait(slots("x", of=2))
    farm.entry(at=LATE_MS)
    farm.entry()
    assert granted(farm.last_answer(waiter))


def test_wait_does_not_time_out_while_only_a_lapsed_lease_blocks_it():
    farm = crowded("TTLs")
    farm.hold("x", ttl_ms=TTL_MS)
    waiter = farm.wait("x", wait_ms=LATE_MS)
    farm.entry(at=LATE_MS)
    farm.entry(at=LATE_MS + 1)
    assert granted(farm.last_answer(waiter))


def test_tree_above_all_lapsed_holds_does_not_delay_another_waiter():
    farm = crowded()
    farm.hold("x", ttl_ms=TTL_MS)
    above, waiter = farm.wait(tree("crowd/")), farm.wait("x")
    assert [len(ended(farm.entry(at=LATE_MS))) for _ in range(3)] == [CLEARED_PER_ENTRY] * 3
    assert granted(farm.last_answer(waiter))
    farm.settle()
    assert granted(farm.last_answer(above))


@pytest.mark.slow
def test_restarted_replica_continues_a_sweep_of_many_awaited_locks_at_the_same_name():
    farm, replica = crowded(), Farm()
    for wait_ms in 0, -1:
        farm.entry(*[lock(f"busy/{number}", wait_ms=wait_ms) for number in range(2 * SWEPT_PER_ENTRY)])
    farm.hold("x", ttl_ms=TTL_MS)
    waiter = farm.wait("x")
    farm.entry(at=LATE_MS)
    farm.entry()
    stored = sorted((key, value or b"") for key, value in map(codec.encode_change, whole(farm.state)))
    replica.state = State.restored(codec.decode_records(iter(stored)))
    for _ in range(2):
        assert farm.waits(waiter)
        assert farm.entry() == replica.entry()
    assert granted(farm.last_answer(waiter))


def test_time_to_stop_ends_on_time_while_a_large_session_is_removed():
    farm = crowded("one session")
    token = farm.hold("x", ttl_ms=60_000, in_use=True)
    farm.run(stop(token, LATE_MS))
    farm.entry(at=LATE_MS)
    assert farm.entry(at=LATE_MS + 1).events[0].kind is EventKind.BROKEN


def test_overdue_lease_cannot_be_renewed_or_used_before_it_is_removed():
    farm = crowded()
    session = farm.session(TTL_MS)
    request = lock("x", ttl_ms=TTL_MS, in_use=True)
    farm.entry(request)
    token, ticket = farm.token_of(request), farm.hold("y", session=session)
    farm.entry(stop(token), at=LATE_MS)
    commands = keep_alive(session), lock("z", session=session), take_over(ticket), convert(ticket, "z"), again(request)
    assert outcomes(farm.entry(*commands)) == [SessionEnded(), SessionEnded(), NotHeld(), NotHeld(), Lost(token)]
    assert ended(farm.entry(close(session)))[-1] == ticket


def test_overdue_ttl_cannot_be_renewed_before_its_lock_is_removed():
    farm = crowded()
    token = farm.hold("x", ttl_ms=TTL_MS)
    assert farm.run(renew(token, 60_000), at=LATE_MS) == NotHeld()
    assert token in farm.state.holds


def test_version_8_keeps_an_overdue_lease_valid_until_its_turn():
    farm = crowded("TTLs", version=LAPSES - 1)
    farm.entry(open_session(TTL_MS), lock("x", session=CROWD + 1))
    applied = farm.entry(lock("x"), keep_alive(CROWD + 1), at=LATE_MS)
    assert len(ended(applied)) == NAMES_PER_ENTRY
    assert list(map(type, outcomes(applied))) == [HeldByOther, Kept]


@pytest.mark.parametrize("shape", ["TTLs", "one session"])
def test_reads_leave_out_a_lapsed_hold_and_report_its_coming_lock_delay(shape):
    farm = crowded(shape)
    token = farm.hold(slots("x", of=2), lock_delay_ms=500, **last_lease(farm, shape))
    alive = farm.hold(slots("x", of=2))
    farm.entry(at=LATE_MS)
    check = farm.run(c.CheckToken(call=call(), name="x", token=token))
    assert isinstance(check, TokenState)
    assert (check.is_current, [holder.token for holder in check.holders]) == (False, [alive])
    found = farm.lock_state("x")
    assert ([holder.token for holder in found.holders], found.holders_count, found.slots_held) == ([alive], 1, 1)
    assert found.delayed_until_ms == LATE_MS + 500
    assert farm.run(c.ListHolds(call=call(), prefix="x", limit=9)) == HoldPage(found.holders)
    assert farm.run(c.ListHolds(call=call(), token=token, limit=9)) == HoldPage(())
    assert token in farm.state.holds


@pytest.mark.parametrize("end", [unlock, stop])
def test_release_of_a_lapsed_hold_finds_it_expired(end):
    farm = crowded("TTLs", LATE_RELEASES)
    token = farm.hold("x", ttl_ms=TTL_MS, lock_delay_ms=500, in_use=True)
    farm.entry(at=LATE_MS)
    assert farm.run(c.Ask(call=call(), token=token, caller="bob")) == NotHeld()
    assert token in farm.state.holds
    release = end(token)
    assert token in ended(farm.entry(release))
    assert farm.last_answer(release) == NotHeld()
    assert farm.state.lock("x").delayed_until_ms == LATE_MS + 500
