"""Tests cancelling runs, and pausing and resuming scheduled jobs."""

from typing import Any

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import jobs
from lockd.machine import outcomes as o
from lockd.machine.constants import DAY_MS, JOB_KEEP_MS
from lockd.machine.tables import Run
from lockd.machine.versions import GUARDED_CANCELLATIONS, INTERVENTIONS, PAUSE_EXCEPTIONS
from tests.machine.driver import Machine, again, call, client_key, free_key, lock, request, take_over, unlock

HOUR_MS = 3_600_000


def daily(key: str, due_in_ms: int = DAY_MS) -> dict[str, Any]:
    return {"once": c.Once(key, 3 * DAY_MS), "schedule": c.Schedule("@daily", due_in_ms)}


def cancel_run(key: str = "mon", *, now: bool = False) -> c.CancelRun:
    admin = request(free_key(caller="ops"))
    return c.CancelRun(call=call(), request=admin, name="a", key=key, reason="hangs", owner="bo@desk", now=now)


def pause(duration_ms: int, name: str = "a") -> c.SetPause:
    admin = request(free_key(caller="ops"))
    return c.SetPause(call=call(), request=admin, name=name, duration_ms=duration_ms, reason="repairs", owner="bo@desk")


def forget(key: str) -> c.ForgetRun:
    return c.ForgetRun(call=call(), request=request(), name="a", key=key, by_admin=True)


def working(m: Machine, key: str = "mon") -> int:
    return m.hold("a", req=request(client_key(1)), ttl_ms=60_000, in_use=True, **daily(key))


def with_success() -> Machine:
    """Returns a machine whose daily job has just succeeded."""
    m = Machine()
    m.run(replace(unlock(m.hold("a", **daily("sun"))), succeeded=True))
    return m


def refusal(outcome: o.Outcome | None) -> Run:
    assert isinstance(outcome, o.AttemptsExhausted)
    return outcome.run


def overdue_at(m: Machine) -> int:
    return jobs.overdue_ms(m.state, m.state.jobs["a"])


def test_cancelled_run_keeps_its_lock_until_its_holder_stops_and_no_waiter_takes_over():
    m = Machine()
    token, waiter, cancelling = working(m), m.wait("a", **daily("mon")), cancel_run()
    assert m.run(cancelling) == o.RunCancelled(m.state.runs["a", "mon"], o.Stopping(token, is_new=True))
    m.restart()
    assert m.waits(waiter)
    m.run(unlock(token, req=request(client_key(2))))
    run = refusal(m.last_answer(waiter))
    assert run.cancelled is not None
    assert (run.cancelled.by, run.cancelled.by_identity, run.cancelled.reason) == ("bo@desk", "ops", "hangs")
    assert m.run(again(cancelling)) == o.RunCancelled(run, o.Confirmed(token))
    assert m.state.jobs["a"].last == run


def test_cancelled_run_of_a_dead_holder_is_refused_after_its_lease_and_the_next_time_runs():
    m = Machine()
    working(m)
    same, following = m.wait("a", **daily("mon")), m.wait("a", **daily("tue"))
    m.run(cancel_run())
    m.entry(at=60_001)
    assert refusal(m.last_answer(same)).cancelled
    assert isinstance(m.last_answer(following), o.Granted)
    assert refusal(m.run(lock("a", **daily("mon")))).cancelled


def test_cancelling_now_ends_the_hold_and_forgetting_lets_the_run_start_again():
    m = Machine()
    token = working(m)
    m.run(cancel_run())
    assert m.run(cancel_run(now=True)) == o.RunCancelled(m.state.runs["a", "mon"], o.Released(token))
    assert [event.kind for event in m.events[1:]] == [o.EventKind.CANCELLED, o.EventKind.BROKEN]
    m.run(forget("mon"))
    m.hold("a", **daily("mon"))


def test_cancelling_a_failed_run_dismisses_the_waiters_that_would_repeat_it():
    m = Machine()
    m.run(unlock(m.hold("a", **daily("mon"))))
    m.hold("a")
    waiter = m.wait("a", **daily("mon"))
    assert m.run(cancel_run()) == o.RunCancelled(refusal(m.last_answer(waiter)), o.NotHeld())
    assert m.tokens("a") == [2]


@pytest.mark.parametrize("key", ["sun", "unknown"])
def test_cancelling_a_success_or_an_unknown_run_changes_nothing(key):
    m = with_success()
    before = dict(m.state.runs)
    assert m.run(cancel_run(key)) == o.RunCancelled(before.get(("a", key)), o.NotHeld())
    assert m.state.runs == before


def test_run_that_succeeds_while_it_is_being_cancelled_is_a_success():
    m = Machine()
    token, waiter = working(m), m.wait("a", **daily("mon"))
    m.run(cancel_run())
    m.run(replace(unlock(token), succeeded=True))
    assert m.last_answer(waiter) == o.Done(m.state.runs["a", "mon"])
    assert m.state.runs["a", "mon"].cancelled is None


def test_cancelled_ticket_cannot_be_taken_over():
    m = Machine()
    ticket = m.hold("a", ttl_ms=60_000, **daily("mon"))
    m.run(cancel_run())
    assert m.run(take_over(ticket, ttl_ms=60_000)) == o.NotHeld()


@pytest.mark.parametrize("intervention", [cancel_run, lambda: pause(DAY_MS)])
def test_giving_a_grant_back_unused_does_not_undo_an_intervention(intervention):
    m = Machine()
    token = working(m)
    m.run(intervention())
    m.run(replace(unlock(token), unused=True))
    refusal(m.run(lock("a", **daily("mon"))))


def test_run_that_a_pause_has_skipped_is_not_made_up_and_the_next_one_runs():
    m = with_success()
    m.run(pause(DAY_MS + HOUR_MS))
    m.restart()
    run = refusal(m.run(lock("a", **daily("mon")), at=DAY_MS))
    assert run.paused is not None
    assert (run.paused.by, run.paused.reason, run.paused.until_ms) == ("bo@desk", "repairs", DAY_MS + HOUR_MS)
    assert refusal(m.run(lock("a", **daily("mon")), at=DAY_MS + 2 * HOUR_MS)) == run
    assert not m.state.jobs["a"].has_failed
    assert overdue_at(m) == 2 * DAY_MS + 12 * HOUR_MS
    m.hold("a", **daily("tue"))


@pytest.mark.parametrize(("succeeds", "expected"), [(True, o.Done), (False, o.AttemptsExhausted)])
def test_attempt_goes_on_during_a_pause_and_is_not_repeated(succeeds, expected):
    m = Machine()
    token, same, following = working(m), m.wait("a", **daily("mon")), m.wait("a", **daily("tue"))
    m.run(pause(HOUR_MS))
    assert refusal(m.last_answer(following)).paused
    assert m.waits(same)
    assert m.state.holds[token].stop is None
    m.run(replace(unlock(token), succeeded=succeeds))
    assert type(m.last_answer(same)) is expected


def test_paused_job_can_be_locked_without_its_schedule():
    m = with_success()
    m.run(pause(HOUR_MS))
    m.run(unlock(m.hold("a")))
    m.hold("a", once=c.Once("repair", DAY_MS))


def test_resumed_job_runs_at_once_and_resuming_it_again_changes_nothing():
    m = with_success()
    m.run(pause(DAY_MS))
    resuming = pause(0)
    answers = [m.run(each) for each in (resuming, again(resuming), pause(0), pause(DAY_MS, "unknown"))]
    assert [each.is_changed for each in answers if isinstance(each, o.PauseSet)] == [True, True, False, False]
    m.hold("a", **daily("mon"))


@pytest.mark.parametrize(
    ("since_ms", "duration_ms", "expected_ms"),
    [
        pytest.param(0, HOUR_MS, 36 * HOUR_MS, id="no run is due in the pause"),
        pytest.param(0, 5 * DAY_MS, 5 * DAY_MS + 36 * HOUR_MS, id="no host asks for the runs in the pause"),
        pytest.param(2 * DAY_MS, HOUR_MS, 2 * DAY_MS + HOUR_MS, id="it was overdue before"),
    ],
)
def test_pause_excuses_only_the_runs_that_are_due_within_it(since_ms, duration_ms, expected_ms):
    m = with_success()
    m.run(pause(duration_ms), at=since_ms)
    assert overdue_at(m) == expected_ms


def test_second_pause_keeps_what_the_first_one_has_excused():
    m = with_success()
    m.run(pause(5 * DAY_MS))
    before = overdue_at(m)
    m.run(pause(1), at=5 * DAY_MS + 1)
    assert overdue_at(m) == before


def test_forgetting_a_skipped_run_lets_no_waiter_of_a_backlog_start_during_the_pause(monkeypatch):
    m = with_success()
    token = m.hold("a")
    waiters = [m.wait("a", **daily("mon")) for _ in range(8)]
    monkeypatch.setattr("lockd.machine.transaction.STEPS_PER_ENTRY", 1)
    m.run(pause(HOUR_MS))
    m.run(forget("mon"))
    assert any(map(m.waits, waiters))
    monkeypatch.undo()
    m.run(unlock(token))
    assert all(refusal(m.last_answer(waiter)).paused for waiter in waiters)


def test_paused_job_neither_expires_nor_can_be_forgotten():
    m = with_success()
    m.run(pause(3 * JOB_KEEP_MS))
    assert m.run(forget(""), at=2 * JOB_KEEP_MS) is o.Refusal.PAUSED
    assert m.state.job_index.paused(m.clock_ms) == ["a"]
    assert m.state.job_index.paused(3 * JOB_KEEP_MS) == []


def test_job_is_stored_as_before_until_version_13_is_in_force():
    m = Machine(version=INTERVENTIONS - 1)
    limited: dict[str, Any] = daily("mon") | {"once": c.Once("mon", DAY_MS, max_attempts=3)}
    m.hold("a", **limited)
    assert m.state.jobs["a"].gap_ms == 0
    assert m.state.runs["a", "mon"].max_attempts == 0
    m.begin(1, version=INTERVENTIONS)
    m.run(unlock(1))
    m.hold("a", **limited)
    assert m.state.jobs["a"].gap_ms == DAY_MS
    assert m.state.runs["a", "mon"].max_attempts == 3


def every_day() -> dict[str, Any]:
    return {"once": c.Once("mon", 3 * DAY_MS, period_ms=DAY_MS)}


@pytest.mark.parametrize("is_resumed", [False, True])
def test_period_that_a_pause_has_skipped_runs_as_its_first_attempt_once_the_pause_is_over(is_resumed):
    m = with_success()
    m.run(pause(HOUR_MS))
    assert refusal(m.run(lock("a", **every_day()))).paused
    assert refusal(m.run(lock("a", **every_day()), at=HOUR_MS - 1)).paused
    m.entry(*[pause(0)] * is_resumed, at=HOUR_MS - is_resumed)
    m.hold("a", **every_day())
    assert (m.state.runs["a", "mon"].attempts, m.state.runs["a", "mon"].paused) == (1, None)


def test_skipped_period_stays_final_during_the_pause_even_for_a_request_that_ignores_it():
    m = with_success()
    m.run(pause(HOUR_MS), lock("a", **every_day()))
    assert refusal(m.run(lock("a", ignores_pause=True, **every_day()))).paused


def test_skipped_period_stays_final_under_the_older_rules_and_runs_after_the_upgrade():
    m = Machine(version=PAUSE_EXCEPTIONS - 1)
    m.run(unlock(m.hold("a", **daily("sun"))))
    m.run(pause(HOUR_MS), lock("a", **every_day()), pause(0))
    assert refusal(m.run(lock("a", **every_day()))).paused
    m.begin(1, version=PAUSE_EXCEPTIONS)
    m.hold("a", **every_day())


def test_skipped_period_that_was_cancelled_stays_final_after_the_pause():
    m = with_success()
    m.run(pause(HOUR_MS), lock("a", **every_day()), cancel_run(), pause(0))
    assert refusal(m.run(lock("a", **every_day()))).cancelled


def test_request_that_ignores_the_pause_waits_its_turn_and_leaves_the_job_paused():
    m = Machine()
    token = working(m)
    by_hand, scheduled = m.wait("a", ignores_pause=True, **daily("mon/manual")), m.wait("a", **daily("tue"))
    m.run(pause(HOUR_MS))
    m.restart()
    m.run(unlock(token))
    assert isinstance(m.last_answer(by_hand), o.Granted)
    assert refusal(m.last_answer(scheduled)).paused
    assert jobs.pause_of(m.state, "a")


def test_no_request_ignores_a_pause_under_the_older_rules():
    m = Machine(version=PAUSE_EXCEPTIONS - 1)
    m.run(unlock(m.hold("a", **daily("sun"))), pause(HOUR_MS))
    assert refusal(m.run(lock("a", ignores_pause=True, **daily("mon")))).paused


@pytest.mark.parametrize("which", [{"key": "mon"}, {"is_prefix": True}])
def test_only_an_admin_forgets_a_cancelled_run_and_an_event_says_who(which):
    m = Machine()
    working(m)
    m.run(cancel_run(now=True), c.ForgetRun(call=call(), request=request(), name="a", **which))
    assert refusal(m.run(lock("a", **daily("mon")))).cancelled
    admin = request(free_key(caller="ops"))
    (event,) = m.entry(c.ForgetRun(call=call(), request=admin, name="a", by_admin=True, owner="bo", **which)).events
    assert (event.kind, event.run_key, event.by, event.by_identity) == (o.EventKind.UNCANCELLED, "mon", "bo", "ops")
    working_again = m.run(lock("a", **daily("mon")))
    assert isinstance(working_again, o.Granted)


def test_owner_can_retire_a_job_whose_last_run_stays_cancelled():
    m = Machine()
    working(m)
    m.run(cancel_run(now=True), c.ForgetRun(call=call(), request=request(), name="a"))
    assert not m.state.jobs
    assert refusal(m.run(lock("a", **daily("mon")))).cancelled


def test_owner_forgets_a_cancelled_run_without_an_event_under_the_older_rules():
    m = Machine(version=GUARDED_CANCELLATIONS - 1)
    working(m)
    m.run(cancel_run(now=True))
    assert m.entry(c.ForgetRun(call=call(), request=request(), name="a", key="mon")).events == ()
    assert not m.state.runs
