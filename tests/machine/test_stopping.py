"""Tests holders that are told to stop before their locks are taken away."""

from itertools import count

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import versions
from lockd.machine.apply import validation_error
from lockd.machine.constants import (
    NAMES_PER_ENTRY,
    RECORD_KEEP_MS,
    STOP_WAIT_MAX_MS,
    STOP_WAIT_MS,
    TAKEN_TOKENS_MAX,
)
from lockd.machine.outcomes import Confirmed, EventKind, NotHeld, Released, Stopping, Unconfirmed
from tests.machine.driver import (
    Machine,
    again,
    break_lock,
    cancel,
    client_key,
    close,
    convert,
    granted,
    keep_alive,
    lock,
    renew,
    request,
    stop,
    take_over,
    unlock,
    withdraw,
)

TTL_MS = 60_000
SEQUENCES = count(1)


def of_client(client=1):
    return request(client_key(next(SEQUENCES), client=client))


def work(machine, name="a", **how):
    """Acquires a lock as client 1, which works under it. It has its own lease, unless it is in a session."""
    return machine.hold(name, req=of_client(), in_use=True, **(how if "session" in how else {"ttl_ms": TTL_MS, **how}))


def told(machine, token, stop_ms=10_000, **how):
    """Tells a holder to stop, and returns the request."""
    ask = stop(token, stop_ms, **how)
    assert machine.run(ask) == Stopping(token, is_new=True)
    return ask


def notices(applied):
    return [(notice.hold.token, notice.has_ended) for notice in applied.notices]


def test_waiter_is_granted_when_the_holder_confirms(machine):
    token, waiter = work(machine), machine.wait("a")
    ask = stop(token, reason="it hangs", owner="bob", credential="token:1")
    assert notices(machine.entry(ask)) == [(token, False)]
    machine.restart()
    assert machine.run(again(ask), at=9_000) == Stopping(token)
    assert machine.holders("a")[0].stop.reason == "it hangs"
    assert machine.waits(waiter)
    applied = machine.entry(unlock(token, req=of_client()))
    assert granted(machine.last_answer(waiter))
    assert not applied.notices
    event = applied.events[0]
    assert (event.kind, event.reason) == (EventKind.BROKEN, "it hangs")
    assert (event.by, event.by_identity, event.by_credential) == ("bob", "ops", "token:1")
    machine.restart()
    assert machine.run(again(ask)) == Confirmed(token)


def test_silent_holder_loses_its_lock_just_after_the_deadline(machine):
    token, waiter = work(machine), machine.wait("a")
    ask = told(machine, token)
    machine.restart()
    assert machine.state.next_deadline_ms() == 10_000
    machine.entry(at=10_000)
    assert machine.waits(waiter)
    assert notices(machine.entry(at=10_001)) == [(token, True)]
    assert granted(machine.last_answer(waiter))
    assert machine.run(again(ask), at=20_000) == Unconfirmed(token, TTL_MS - 20_000)
    assert machine.run(again(ask), at=TTL_MS + 1) == Unconfirmed(token, 0)


@pytest.mark.parametrize(("ttl_ms", "until_ms"), [(TTL_MS, TTL_MS), (1_000, STOP_WAIT_MS)])
def test_negative_time_waits_for_the_end_of_the_lease_and_at_least_ten_seconds(machine, ttl_ms, until_ms):
    token = work(machine, ttl_ms=ttl_ms)
    ask = told(machine, token, -1)
    assert machine.run(again(ask), at=until_ms) == Stopping(token)
    assert machine.run(again(ask), at=until_ms + 1) == Unconfirmed(token, 0)


def test_stop_of_a_hold_without_a_lease_can_wait_indefinitely(machine):
    token = work(machine, ttl_ms=0)
    ask = told(machine, token, -1)
    assert machine.run(again(ask), at=10 * RECORD_KEEP_MS) == Stopping(token)
    machine.run(break_lock(token))
    assert machine.run(again(ask)) == Unconfirmed(token, -1)


@pytest.mark.parametrize("times_ms", [(5_000, 9_000), (9_000, 5_000), (-1, 5_000), (5_000, -1)])
def test_earlier_of_two_deadlines_applies_and_both_callers_learn_the_outcome(machine, times_ms):
    token = work(machine)
    asks = [told(machine, token, stop_ms) for stop_ms in times_ms]
    assert machine.run(again(asks[0]), at=5_000) == Stopping(token)
    assert [machine.run(again(ask), at=5_001) for ask in asks] == [Unconfirmed(token, TTL_MS - 5_001)] * 2


def test_stopping_hold_cannot_be_renewed_converted_or_handed_over(machine):
    token = work(machine)
    told(machine, token)
    for command in renew(token, TTL_MS), convert(token, "b"), take_over(token, by_holder=True):
        assert machine.run(command) == NotHeld()
    assert machine.tokens("a") == [token]


def test_repeated_grant_does_not_count_the_time_to_stop_as_its_lease(machine):
    ask = lock("a", ttl_ms=1_000, in_use=True)
    told(machine, machine.run(ask).token)
    assert machine.run(again(ask), at=400).lease_remaining_ms == 600
    assert machine.run(again(ask), at=2_000).lease_remaining_ms == 0


@pytest.mark.parametrize("how", ["another client", "no client", "break", "close", "expiry"])
def test_hold_that_is_not_released_by_its_holder_is_unconfirmed(machine, how):
    session = machine.session(5_000)
    token = work(machine, session=session)
    ask = told(machine, token)
    if how == "expiry":
        machine.entry(at=5_001)
    else:
        commands = {"another client": unlock(token, req=of_client(2)), "no client": unlock(token)}
        machine.run((commands | {"break": break_lock(token), "close": close(session)})[how])
    assert machine.run(again(ask)) == Unconfirmed(token, 0 if how == "expiry" else 5_000)


def test_holder_whose_request_ids_name_no_client_cannot_confirm(machine):
    token = machine.hold("a", ttl_ms=TTL_MS, in_use=True)
    ask = told(machine, token)
    assert machine.run(unlock(token)) == Released(token, 0)
    assert machine.run(again(ask)) == Unconfirmed(token, TTL_MS)


@pytest.mark.parametrize("undo", [cancel, withdraw])
def test_grant_that_its_client_never_used_counts_as_confirmed(machine, undo):
    acquire = lock("a", ttl_ms=TTL_MS, in_use=True)
    token = machine.run(acquire).token
    ask = told(machine, token)
    machine.run(undo(acquire))
    assert machine.run(again(ask)) == Confirmed(token)


@pytest.mark.parametrize("client", [1, 2])
def test_reentered_hold_is_confirmed_only_if_its_holder_makes_every_release(machine, client):
    how = {"session": machine.session(), "agent": "main", "reentrant": True}
    token = work(machine, **how)
    assert work(machine, **how) == token
    ask = told(machine, token)
    machine.run(unlock(token, req=of_client(client)))
    assert type(machine.run(again(ask))) is (Stopping if client == 1 else Unconfirmed)
    machine.run(unlock(token, req=of_client()))
    assert type(machine.run(again(ask))) is (Confirmed if client == 1 else Unconfirmed)


@pytest.mark.parametrize("how", [{"ttl_ms": TTL_MS}, {"in_use": True}], ids=["not in use", "no lease or client"])
def test_hold_whose_holder_cannot_be_told_ends_at_once(machine, how):
    token = machine.hold("a", **how)
    assert machine.run(stop(token)) == Released(token, 0)


def test_stop_without_force_is_limited_to_the_holders_identity(machine):
    token = work(machine)
    assert isinstance(machine.run(stop(token, force=False)), NotHeld)
    assert machine.holders("a")[0].stop is None
    told(machine, token, force=False, request=request())


def test_confirmed_stop_still_starts_the_lock_delay(machine):
    token = work(machine, lock_delay_ms=500)
    told(machine, token)
    machine.run(unlock(token, req=of_client()))
    assert machine.lock_state("a").delayed_until_ms == 500


@pytest.mark.parametrize("is_in_time", [True, False])
def test_run_that_is_told_to_stop_records_its_success_only_while_it_has_the_lock(machine, is_in_time):
    token = work(machine, once=c.Once("k", TTL_MS, 0, 0))
    told(machine, token)
    machine.run(replace(unlock(token, req=of_client()), succeeded=True), at=10_000 if is_in_time else 10_001)
    assert machine.state.runs["a", "k"].succeeded is is_in_time


def test_session_reports_the_holds_that_others_have_taken_but_not_its_own_releases(machine):
    session = machine.session()
    own, stopped, broken, released = (work(machine, name, session=session) for name in "abcd")
    assert not machine.entry(unlock(own, req=of_client())).notices
    applied = machine.entry(stop(stopped), break_lock(broken), unlock(released, req=of_client(2)), break_lock(stopped))
    assert notices(applied) == [(stopped, False), (broken, True), (released, True), (stopped, True)]
    machine.restart()
    assert machine.run(keep_alive(session)).taken == (stopped, broken, released)


def test_session_remembers_a_limited_number_of_taken_holds(machine):
    session = machine.session()
    machine.entry(*[lock(str(number), session=session) for number in range(TAKEN_TOKENS_MAX + 1)])
    tokens = list(machine.state.holds)
    machine.entry(*map(break_lock, tokens))
    assert machine.run(keep_alive(session)).taken == tuple(tokens[1:])


@pytest.mark.slow
def test_many_overdue_stops_are_spread_over_several_entries(machine):
    machine.entry(*[lock(str(number), ttl_ms=TTL_MS, in_use=True) for number in range(NAMES_PER_ENTRY + 1)])
    machine.entry(*map(stop, list(machine.state.holds)))
    assert len(machine.entry(at=10_001).notices) == NAMES_PER_ENTRY
    assert len(machine.entry().notices) == 1


def test_stop_leaves_nothing_in_memory(machine):
    before = machine.state.bytes
    session = machine.session()
    told(machine, work(machine, session=session), reason="it hangs")
    machine.entry(close(session))
    machine.entry(at=RECORD_KEEP_MS + 1)
    assert machine.state.bytes == before


def test_older_version_breaks_at_once_and_stores_nothing_that_older_nodes_lack():
    machine = Machine(version=versions.RUNS)
    session = machine.session()
    token = work(machine, session=session)
    applied = machine.entry(stop(token))
    assert ([answer.outcome for answer in applied.answers], applied.notices) == ([Released(token, 0)], ())
    assert machine.state.leases[session].taken == ()


def test_time_to_stop_above_the_limit_cannot_enter_the_log():
    assert not validation_error(stop(1, STOP_WAIT_MAX_MS))
    assert validation_error(stop(1, STOP_WAIT_MAX_MS + 1)).startswith("stop_ms")


def finish(machine, token):
    assert machine.run(replace(renew(token, 0), finished=True)).lease_remaining_ms == TTL_MS


def test_finished_hold_is_broken_at_once_and_without_its_lock_delay(machine):
    token, waiter = work(machine, lock_delay_ms=5_000), machine.wait("a")
    finish(machine, token)
    assert not machine.holders("a")[0].in_use
    ask = stop(token, reason="again")
    (event, _) = machine.entry(ask).events
    assert (event.kind, event.reason) == (EventKind.BROKEN, "again")
    assert machine.last_answer(ask) == Released(token)
    assert granted(machine.last_answer(waiter))


def test_finished_hold_is_told_to_stop_before_version_10():
    machine = Machine(version=versions.FINISHED_HOLDS - 1)
    token = work(machine)
    finish(machine, token)
    told(machine, token)


def test_finished_hold_does_not_become_a_ticket(machine):
    token = work(machine)
    finish(machine, token)
    assert machine.run(take_over(token, ttl_ms=TTL_MS)) == NotHeld()


@pytest.mark.parametrize(("version", "remains"), [(versions.LATE_RELEASES - 1, False), (versions.LATE_RELEASES, True)])
def test_release_can_leave_a_stopping_hold_alone_from_version_10(version, remains):
    machine = Machine(version=version)
    stopping, other = work(machine), work(machine, "b")
    ask = told(machine, stopping)
    outcomes = [machine.run(replace(unlock(each, req=of_client()), unless_stopping=True)) for each in (stopping, other)]
    assert [type(outcome) for outcome in outcomes] == [NotHeld if remains else Released, Released]
    assert machine.run(again(ask)) == (Stopping(stopping) if remains else Confirmed(stopping))


@pytest.mark.parametrize(("version", "kind"), [(9, EventKind.RELEASED), (10, EventKind.EXPIRED)])
def test_release_of_a_lost_hold_starts_its_lock_delay_from_version_10(version, kind):
    machine = Machine(version=version)
    token = work(machine, lock_delay_ms=5_000)
    (event,) = machine.entry(replace(unlock(token, req=of_client()), lost=True), at=100).events
    assert event.kind is kind
    assert machine.lock_state("a").delayed_until_ms == (5_100 if kind is EventKind.EXPIRED else 0)


@pytest.mark.parametrize("last", ["release", "close the session"])
@pytest.mark.parametrize(("version", "delayed_until_ms"), [(10, 0), (versions.LOST_HOLDS, 5_100)])
def test_reentrant_hold_has_its_lock_delay_if_an_earlier_release_said_that_it_was_lost(version, delayed_until_ms, last):
    machine = Machine(version=version)
    session = machine.session()
    (token,) = {machine.hold("a", session=session, agent="t", reentrant=True, lock_delay_ms=5_000) for _ in range(3)}
    machine.run(replace(unlock(token), lost=True))
    machine.run(unlock(token))
    assert token in machine.state.holds
    machine.entry(unlock(token) if last == "release" else close(session), at=100)
    assert token not in machine.state.holds
    assert machine.lock_state("a").delayed_until_ms == delayed_until_ms
