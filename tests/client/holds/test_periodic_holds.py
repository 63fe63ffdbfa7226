"""Tests how long a scheduled job waits for its lock, and that it is skipped only for a reason that it reports."""

import math
from dataclasses import replace
from datetime import datetime
from unittest.mock import Mock

import pytest

from lockd_client import AlreadyDone, InvalidArgument, LockTimeout, Unavailable, now
from lockd_client._holds import periodic_hold
from lockd_client._holds.periodic_hold import OUTAGE_S
from lockd_client._rpc.retry import AttemptLog, Failure, Repeat
from lockd_client._rpc.runs import record_of
from lockd_client._schedules import run_spec
from lockd_client._schedules.periods import DAY_S, HOUR_S
from lockd_client.proto import lockd_pb2
from tests.client.holds.steps import BUSY, TTL, Steps, grant, play
from tests.support.time_zones import time_zone

NOON = int(datetime.fromisoformat("2024-01-01T12:00+00:00").timestamp())
HOURLY = {"every": None, "cron": "0 * * * *"}


@pytest.fixture
def job(driver, monkeypatch):
    """Provides a function that returns the lock of an hourly job. The clock starts one second after noon."""
    offset = NOON + 1 - now()
    for module in (periodic_hold, run_spec):
        monkeypatch.setattr(module, "unix_time", lambda: round(now() + offset, 3))

    def job(*, outlasts_outages=False, **options):
        arguments = {"every": HOUR_S, "timezone": "UTC", "keep": None, "attempts": None, **options}
        return driver.lock(run=run_spec.RunSpec(None, **arguments), outlasts_outages=outlasts_outages)

    return job


def run(began=0, **fields):
    """Returns a node's record of a run that began so many seconds after noon."""
    defaults = {"name": "a", "key": "2024-01-01T12:00", "attempts": 1, "began_unix_ms": 1000 * (NOON + began)}
    return lockd_pb2.Run(**defaults | fields)


def record(began=0, **fields):
    return record_of(run(began, **fields), 0)


def last_success(began, **fields):
    success = run(began, succeeded=True, **fields)
    return lockd_pb2.ListPeriodicJobsResponse(jobs=[lockd_pb2.PeriodicJob(name="a", last_success=success)])


# ---- the wait


@pytest.mark.parametrize(
    ("options", "wait", "patience"),
    [
        ({}, math.inf, OUTAGE_S),
        ({}, 1800, math.inf),
        ({"outlasts_outages": True}, math.inf, math.inf),
        ({"outage_limit": 5}, 1800, 5),
    ],
)
def test_wait_ends_with_the_period_and_outlasts_an_outage_as_the_caller_has_asked(job, options, wait, patience):
    call = Steps(job(**options).acquire("agent", now() + wait)).call
    assert call.wait == pytest.approx(min(wait, HOUR_S - 1))
    assert call.retry_window.queued_by - now() == pytest.approx(patience)


@pytest.mark.parametrize(
    ("wait", "ages", "missed"),
    [
        (math.inf, [], "ended during the wait"),
        (60, [], ""),
        (60, [HOUR_S - 60], ""),
        (60, [HOUR_S + 60], "since before the period 2024-01-01T11"),
    ],
)
def test_failed_wait_says_whether_a_period_has_gone_without_a_run(job, wait, ages, missed):
    lock = job()
    busy = replace(BUSY, holders=tuple(Mock(age=age, held_slots=()) for age in ages))
    assert not play(lock.acquire("agent", now() + wait), busy)
    assert missed in lock.missed if missed else lock.missed == ""
    with pytest.raises(LockTimeout, match="Lock ") as raised:
        play(lock.acquire("agent", now() + wait, must_succeed=True), busy)
    assert ("period" in raised.value.last_error) == bool(missed)


def out_of_range(field, least=0, most=0):
    detail = lockd_pb2.ErrorDetail(field=field, least=least, most=most)
    return AttemptLog(Repeat.BY_ID).failed(Failure(endpoint="db1", code="INVALID_ARGUMENT", detail=detail))


def test_wait_that_is_too_long_for_the_nodes_goes_on_in_shorter_steps(driver, job):
    steps = Steps(job().acquire("agent", math.inf))
    assert steps.answer(out_of_range("wait_ms")).wait == pytest.approx(HOUR_S / 2, abs=1)
    driver.clock.advance(steps.call.wait)
    assert steps.answer(BUSY).retry_window.queued_by == math.inf
    assert steps.finish(grant(run=record()))


def test_job_runs_if_the_nodes_allow_waits_of_only_a_second(job):
    steps = Steps(job().acquire("agent", math.inf))
    while steps.call.wait > 1.01:
        steps.answer(out_of_range("wait_ms"))
    assert steps.finish(grant(run=record()))


def test_job_fails_if_the_nodes_allow_no_wait_at_all(job):
    with pytest.raises(InvalidArgument):
        play(job().acquire("agent", math.inf), *[out_of_range("wait_ms")] * 20)


@pytest.mark.parametrize(("limits", "ttl_ms"), [((1000, 20_000), 20_000), ((40_000, 90_000), 40_000)])
def test_default_ttl_is_moved_to_the_nearest_limit_once(job, limits, ttl_ms):
    refusal = out_of_range("ttl_ms", *limits)
    steps = Steps(job(has_default_ttl=True).acquire("agent", math.inf))
    assert steps.answer(refusal).message.ttl_ms == ttl_ms
    with pytest.raises(InvalidArgument):
        steps.answer(refusal)
    with pytest.raises(InvalidArgument):
        play(job().acquire("agent", math.inf), refusal)


# ---- wrong clocks, other schedules and other zones


@pytest.mark.parametrize(("began", "warns"), [(-HOUR_S + 60, False), (-HOUR_S - 60, True)])
def test_host_whose_clock_is_over_an_hour_ahead_runs_the_job_with_a_warning(job, caplog, began, warns):
    assert play(job().acquire("agent", 0), grant(run=record(began)))
    assert ("lockd runs forget a 2024-01-01T12" in caplog.text) == warns


def test_unknown_zone_is_reported(job, caplog):
    with time_zone("Europe/Atlantis"):
        assert play(job(**HOURLY, timezone=None).acquire("agent", 0), grant(run=record()))
    assert "is counted in UTC" in caplog.text


@pytest.mark.parametrize(
    ("began", "schedule", "warning"),
    [
        (0, "0 * * * * UTC", ""),
        (-26 * HOUR_S, "0 * * * * UTC", ""),
        (-28 * HOUR_S, "0 * * * * UTC", "whose clock may be wrong"),
        (0, "0 * * * * Europe/London", ""),
    ],
)
def test_skip_is_silent_only_if_the_success_was_for_this_job_and_time(job, caplog, began, schedule, warning):
    with pytest.raises(AlreadyDone):
        play(job(**HOURLY).acquire("agent", 0), record(began, succeeded=True, schedule=schedule))
    assert warning in caplog.text if warning else " of a " not in caplog.text


@pytest.mark.parametrize(("lateness", "fields"), [(1800, {}), (0, {"next_due_unix_ms": 1})])
def test_check_of_other_runs_is_retried_during_the_lease_and_then_gives_the_lock_back(driver, job, lateness, fields):
    driver.clock.advance(lateness)
    steps = Steps(job(**HOURLY).acquire("agent", 0))
    assert steps.answer(grant(run=record(**fields))).retry_window.end - now() == pytest.approx(TTL)
    with pytest.raises(Unavailable):
        steps.answer(Unavailable())
    assert driver.background == ["Unlock 7 unused"]


def test_late_start_is_skipped_if_the_previous_schedule_has_succeeded_in_this_period(driver, job, caplog):
    driver.clock.advance(1800)
    steps = Steps(job().acquire("agent", 0))
    steps.answer(grant(run=record()))
    assert steps.answer(last_success(0, period_ms=1000 * DAY_S)).message.key.startswith("2024-01-01T11")
    assert steps.answer(lockd_pb2.ListRunsResponse()).message.key == "2024-01-01T12:00Z/1h/skipped"
    assert driver.background == ["Unlock 7 unused"]
    with pytest.raises(AlreadyDone):
        steps.answer(record())
    assert "lockd runs forget --job a" in caplog.text


@pytest.mark.parametrize("answers", [[grant(), True], [grant(), Unavailable()], [BUSY], [Unavailable()]])
def test_skip_for_another_schedule_fails_unless_it_is_known_to_have_failed_before(job, answers):
    with pytest.raises(InvalidArgument, match="If these are two jobs"):
        play(job(**HOURLY).acquire("agent", 0), record(succeeded=True, schedule="0 12 * * * UTC"), *answers)


LATE_STARTS = {
    "run by hand": ({"extra_run": "manual"}, 1, []),
    "retry": ({}, 2, []),
    "new job": ({}, 1, [lockd_pb2.ListPeriodicJobsResponse()]),
    "same schedule": ({}, 1, [last_success(0, period_ms=1000 * HOUR_S)]),
    "earlier success": ({}, 1, [last_success(-60, period_ms=1000 * DAY_S)]),
    "two jobs": ({}, 1, [last_success(0, period_ms=1000 * DAY_S), lockd_pb2.ListRunsResponse(runs=[run()])]),
}


@pytest.mark.parametrize(("options", "attempts", "responses"), LATE_STARTS.values(), ids=LATE_STARTS)
def test_late_start_runs_if_it_repeats_no_success_of_a_previous_schedule(driver, job, options, attempts, responses):
    driver.clock.advance(1800)
    assert play(job(**options).acquire("agent", 0), grant(run=record(attempts=attempts)), *responses)


def test_key_that_a_zone_further_east_has_used_earlier_is_replaced(job, caplog):
    steps = Steps(job(**HOURLY).acquire("agent", 0))
    earlier = record(-HOUR_S, succeeded=True, next_due_unix_ms=1000 * NOON)
    assert steps.answer(earlier).message.key == "2024-01-01T12:00/12:00Z"
    assert "in another time zone" in caplog.text


def test_job_is_skipped_if_another_zone_has_run_the_same_time_under_its_own_key(job, caplog):
    due = {"next_due_unix_ms": 1000 * (NOON + HOUR_S)}
    recent = lockd_pb2.ListRunsResponse(runs=[run(**due), run(key="2024-01-01T13:00", succeeded=True, **due)])
    with pytest.raises(AlreadyDone):
        play(job(**HOURLY).acquire("agent", 0), grant(run=record(**due)), recent)
    assert "in another time zone" in caplog.text


def test_job_runs_if_the_only_record_is_its_own(job):
    own = run(next_due_unix_ms=1000 * (NOON + HOUR_S))
    assert play(job(**HOURLY).acquire("agent", 0), grant(run=record_of(own, 0)), lockd_pb2.ListRunsResponse(runs=[own]))
