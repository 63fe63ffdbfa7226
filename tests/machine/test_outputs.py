"""Tests what a scheduled job keeps of its runs: the latest failure, its output, and the durations of successes."""

from typing import Any

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.apply import validation_error
from lockd.machine.constants import DAY_MS, OUTPUT_BYTES_MAX
from lockd.machine.tables import Run
from lockd.machine.versions import OUTPUTS
from tests.machine.driver import Machine, call, request, unlock

KEPT, NOT_KEPT = o.OutputKept(is_kept=True), o.OutputKept(is_kept=False)


def start(m: Machine, key: str = "mon", schedule: str = "@daily", **how: Any) -> int:
    return m.hold("a", once=c.Once(key, 3 * DAY_MS), schedule=c.Schedule(schedule, DAY_MS, 88), **how)


def fail(m: Machine, key: str = "mon") -> None:
    m.run(unlock(start(m, key)))


def succeed(m: Machine, token: int) -> None:
    m.run(replace(unlock(token), succeeded=True))


def keep(key: str = "mon", attempt: int = 1, *, text: str = "disk full", caller: str = "ann") -> c.KeepOutput:
    return c.KeepOutput(call=call(), caller=caller, name="a", key=key, attempt=attempt, host="web1", text=text)


def kept(m: Machine) -> str | None:
    found = m.run(c.GetOutput(call=call(), name="a"))
    assert isinstance(found, o.OutputFound)
    return found.output.text if found.output else None


def failure(m: Machine) -> Run:
    run = m.state.jobs["a"].failure
    assert run is not None
    return run


def at_wall_time(m: Machine, wall_ms: int, command: c.Command) -> None:
    m.apply(c.Batch(epoch=m.epoch, stamp_ms=m.clock_ms, commands=(command,), wall_ms=wall_ms), m.epoch)


def test_output_outlasts_a_restart_and_a_success_but_not_the_next_failure():
    m = Machine()
    fail(m)
    assert m.run(keep()) == KEPT
    m.restart()
    succeed(m, start(m, "tue"))
    assert kept(m) == "disk full"
    assert failure(m).key == "mon"
    fail(m, "wed")
    assert kept(m) is None
    assert failure(m).key == "wed"


def test_output_is_kept_during_the_next_attempt_but_not_once_that_has_failed():
    m = Machine()
    fail(m)
    second = start(m)
    assert m.run(keep()) == KEPT
    m.run(unlock(second))
    assert m.run(keep()) == NOT_KEPT
    assert kept(m) is None


def test_output_of_an_attempt_that_still_holds_its_lock_stays_when_the_lease_expires():
    m = Machine()
    start(m, ttl_ms=1_000)
    assert m.run(keep()) == KEPT
    m.entry(at=2_000)
    assert failure(m).failure is c.Failure.EXPIRED
    assert kept(m) == "disk full"


def test_output_of_an_attempt_that_succeeds_is_not_kept():
    m = Machine()
    token = start(m)
    m.run(keep())
    succeed(m, token)
    assert kept(m) is None
    assert m.run(keep()) == NOT_KEPT


def test_output_that_arrives_during_an_unused_grant_stays():
    m = Machine()
    fail(m)
    token = start(m)
    m.run(keep())
    m.run(replace(unlock(token), unused=True))
    assert kept(m) == "disk full"


@pytest.mark.parametrize("ask", [keep(caller="bob"), keep("tue"), keep(attempt=2), replace(keep(), name="b")])
def test_output_of_another_identity_or_of_an_unknown_attempt_changes_nothing(ask):
    m = Machine()
    fail(m)
    assert m.run(ask) == NOT_KEPT
    assert not m.changed


def test_output_counts_towards_the_state_once_and_goes_with_its_job():
    m, plain = Machine(), Machine()
    fail(m)
    fail(plain)
    m.run(keep(text="x" * OUTPUT_BYTES_MAX))
    tokens = start(m, "tue"), start(plain, "tue")
    assert OUTPUT_BYTES_MAX < m.state.bytes - plain.state.bytes < 2 * OUTPUT_BYTES_MAX
    for each, token in zip((m, plain), tokens, strict=True):
        succeed(each, token)
        each.run(c.ForgetRun(call=call(), request=request(), name="a"))
    assert kept(m) is None
    assert m.state.bytes == plain.state.bytes


def test_output_over_the_limit_must_not_enter_the_log():
    assert not validation_error(keep(text="é" * (OUTPUT_BYTES_MAX // 2)))
    assert "at most 4096 bytes" in validation_error(keep(text="é" * (OUTPUT_BYTES_MAX // 2) + "x"))


def test_usual_duration_is_the_median_of_the_last_seven_successes_and_the_latest_may_be_a_failure():
    m = Machine()
    for day, took_ms in enumerate([900, 900, 900, 10, 20, 30, 40, 900, 900, 900]):
        at_wall_time(m, took_ms, replace(unlock(start(m, str(day))), succeeded=True))
    at_wall_time(m, 5_000, unlock(start(m, "failed")))
    start(m, "running")
    assert m.state.jobs["a"].usual_duration_ms == 40
    assert m.state.jobs["a"].latest_duration_ms == 5_000


def test_job_has_no_durations_until_an_attempt_has_ended():
    m = Machine()
    start(m)
    assert m.state.jobs["a"].usual_duration_ms is None
    assert m.state.jobs["a"].latest_duration_ms is None


def test_records_are_complete_only_since_a_forgotten_run_or_a_new_schedule():
    m = Machine()
    at_wall_time(m, 100, unlock(start(m)))
    assert m.state.jobs["a"].recorded_since_unix_ms == 0
    at_wall_time(m, 200, c.ForgetRun(call=call(), request=request(), name="a", key="mon"))
    assert m.state.jobs["a"].recorded_since_unix_ms == 100
    weekly = c.Declaration("a", "@weekly", DAY_MS, 99, 7 * DAY_MS)
    at_wall_time(m, 300, c.DeclareJobs(call=call(), caller="ann", jobs=(weekly,)))
    at_wall_time(m, 400, c.DeclareJobs(call=call(), caller="ann", jobs=(weekly,)))
    assert m.state.jobs["a"].recorded_since_unix_ms == 300


def test_job_stores_none_of_this_under_the_previous_version():
    m = Machine(version=OUTPUTS - 1)
    at_wall_time(m, 100, unlock(start(m)))
    at_wall_time(m, 200, c.ForgetRun(call=call(), request=request(), name="a", key="mon"))
    at_wall_time(m, 300, replace(unlock(start(m, "tue", "@weekly")), succeeded=True))
    job = m.state.jobs["a"]
    assert job.failure is None
    assert job.durations_ms == ()
    assert job.recorded_since_unix_ms == 0
