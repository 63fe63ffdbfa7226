"""Tests jobs that a scheduler has declared, and when a job's first run is overdue."""

from typing import Any

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import jobs
from lockd.machine import outcomes as o
from lockd.machine.apply import validation_error
from lockd.machine.constants import DAY_MS, DECLARATIONS_MAX, JOB_KEEP_MS
from lockd.machine.versions import FIRST_RUNS
from tests.machine.driver import Machine, call, free_key, lock, request, unlock

HOUR_MS = 3_600_000
DAILY = c.Declaration("a", "@daily", due_in_ms=HOUR_MS, due_unix_ms=77, gap_ms=DAY_MS)
MONTHLY = c.Declaration("a", "@monthly", due_in_ms=20 * DAY_MS, due_unix_ms=99, gap_ms=30 * DAY_MS)


def declare(*declarations: c.Declaration) -> c.DeclareJobs:
    return c.DeclareJobs(call=call(), caller="ann", jobs=declarations)


def daily(key: str = "mon") -> dict[str, Any]:
    return {"once": c.Once(key, 3 * DAY_MS), "schedule": c.Schedule("@daily", DAY_MS, 88)}


def succeed(m: Machine, token: int) -> None:
    m.run(replace(unlock(token), succeeded=True))


def declared() -> Machine:
    m = Machine()
    assert m.run(declare(DAILY)) == o.JobsDeclared()
    return m


def overdue_at(m: Machine) -> int:
    return jobs.overdue_ms(m.state, m.state.jobs["a"])


def limit_runs(m: Machine, most: int, **whose: str) -> None:
    m.run(c.SetQuota(call=call(), request=request(), bounds=(c.QuotaLimit(c.QuotaResource.RUNS, most),), **whose))


def test_declared_job_has_not_run_or_failed_and_is_overdue_one_allowance_after_its_first_time():
    m = declared()
    m.restart()
    job = m.state.jobs["a"]
    assert not job.has_run
    assert not job.has_failed
    assert (job.schedule, job.due_unix_ms) == ("@daily", 77)
    assert overdue_at(m) == 13 * HOUR_MS
    assert not m.state.runs


@pytest.mark.parametrize(("at", "due_unix_ms"), [(5, 77), (2 * DAY_MS, 78)])
def test_declaring_a_job_again_changes_nothing_even_if_it_is_overdue(at, due_unix_ms):
    m = declared()
    m.run(declare(DAILY._replace(due_unix_ms=due_unix_ms)), at=at)
    assert [change.table for change in m.changed] == ["scalars"]


def test_declaring_a_job_that_has_run_changes_nothing():
    m = Machine()
    succeed(m, m.hold("a", **daily()))
    m.run(declare(DAILY._replace(due_unix_ms=88)))
    assert m.changed == []


@pytest.mark.parametrize("has_run", [False, True])
def test_edited_schedule_is_listed_and_expected_at_once(has_run):
    m = declared()
    if has_run:
        succeed(m, m.hold("a", **daily()))
    m.run(declare(MONTHLY))
    assert (m.state.jobs["a"].schedule, m.state.jobs["a"].due_unix_ms) == ("@monthly", 99)
    assert overdue_at(m) == 20 * DAY_MS + 12 * HOUR_MS


def test_edited_allowance_applies_to_the_same_time():
    m = declared()
    m.run(declare(DAILY._replace(allowance_ms=5)), at=1_000)
    assert overdue_at(m) == HOUR_MS + 5


def test_edit_does_not_excuse_a_hung_run_and_applies_once_that_has_succeeded():
    m = Machine()
    token = m.hold("a", once=c.Once("mon", 3 * DAY_MS, period_ms=DAY_MS))
    m.run(declare(MONTHLY))
    assert overdue_at(m) == 12 * HOUR_MS
    succeed(m, token)
    assert overdue_at(m) == 20 * DAY_MS + 12 * HOUR_MS
    assert m.state.jobs["a"].period_ms == 0


def test_pause_of_a_declared_job_skips_its_first_time_and_excuses_it():
    m = declared()
    m.run(c.SetPause(call=call(), request=request(), name="a", duration_ms=2 * HOUR_MS, reason="repairs"))
    assert isinstance(m.run(lock("a", **daily()), at=HOUR_MS), o.AttemptsExhausted)
    assert not m.state.jobs["a"].has_run
    assert overdue_at(m) == 37 * HOUR_MS


def test_unused_first_grant_leaves_the_job_as_it_was_declared():
    m = declared()
    before = m.state.jobs["a"]
    m.run(replace(unlock(m.hold("a", **daily())), unused=True))
    assert m.state.jobs["a"] == before


def test_declared_job_is_forgotten_by_its_identity_or_expires_long_after_it_is_overdue():
    m = declared()
    m.run(declare(DAILY._replace(name="b")))
    for caller, is_forgotten in ("bob", False), ("ann", True):
        m.run(c.ForgetRun(call=call(), request=request(free_key(caller=caller)), name="b"))
        assert ("b" not in m.state.jobs) == is_forgotten
    m.entry(at=13 * HOUR_MS + JOB_KEEP_MS)
    assert list(m.state.jobs) == ["a"]
    m.entry(at=m.clock_ms + 1)
    assert not m.state.jobs


@pytest.mark.parametrize("whose", [{"prefix": "a"}, {"identity": "ann"}])
def test_quota_leaves_out_the_jobs_that_do_not_fit_but_lets_them_run(whose):
    m = declared()
    limit_runs(m, 2, **whose)
    outcome = m.run(declare(*(DAILY._replace(name=name) for name in ("a1", "a2", "a"))))
    assert isinstance(outcome, o.JobsDeclared)
    assert outcome.refused == ("a2",)
    assert outcome.quota is not None
    assert (outcome.quota.used, outcome.quota.most) == (2, 2)
    m.hold("a2", **daily())


def test_declaration_gives_a_first_run_no_room_under_a_full_quota():
    m = declared()
    limit_runs(m, 1, prefix="a")
    m.hold("another", once=c.Once("k", DAY_MS))
    assert isinstance(m.run(lock("a", **daily())), o.OverQuota)


@pytest.mark.parametrize("how", [daily(), {"once": c.Once("mon", 3 * DAY_MS, period_ms=DAY_MS)}])
@pytest.mark.parametrize(("version", "hours"), [(FIRST_RUNS, 12), (FIRST_RUNS - 1, 36)])
def test_first_run_is_overdue_one_allowance_after_its_start_and_a_retry_does_not_postpone_that(how, version, hours):
    m = Machine(version=version)
    m.run(unlock(m.hold("a", **how)), at=HOUR_MS)
    m.hold("a", **how)
    assert overdue_at(m) == hours * HOUR_MS


@pytest.mark.parametrize(("start_ms", "hours"), [(0, 12), (5 * HOUR_MS, 13)])
def test_first_run_of_a_declared_job_counts_from_its_start_or_its_first_time_whichever_is_earlier(start_ms, hours):
    m = declared()
    m.run(lock("a", **daily()), at=start_ms)
    assert overdue_at(m) == hours * HOUR_MS


@pytest.mark.parametrize(
    "change", [{"name": ""}, {"schedule": ""}, {"due_in_ms": 2**63}, {"gap_ms": 2**63}, {"due_unix_ms": 2**63}]
)
def test_invalid_declaration_is_kept_out_of_the_log(change):
    assert validation_error(declare(DAILY, DAILY._replace(**change))).startswith("jobs: ")


def test_too_many_declarations_are_kept_out_of_the_log():
    assert not validation_error(declare(*[DAILY] * DECLARATIONS_MAX))
    assert validation_error(declare(*[DAILY] * (DECLARATIONS_MAX + 1)))


@pytest.mark.parametrize("edits", [[MONTHLY], [MONTHLY, MONTHLY._replace(schedule="@daily")]])
def test_run_overrules_a_declaration_that_expected_it_later(edits):
    m = Machine()
    succeed(m, m.hold("a", **daily("sun")))
    m.run(declare(*edits))
    token = m.hold("a", **daily())
    assert overdue_at(m) == 12 * HOUR_MS
    succeed(m, token)
    assert overdue_at(m) == 36 * HOUR_MS


def test_first_run_keeps_its_declared_allowance_if_the_next_run_has_a_shorter_one():
    m = declared()
    m.run(lock("a", once=c.Once("mon", 3 * DAY_MS), schedule=c.Schedule("@daily", DAY_MS, 88, 5)), at=HOUR_MS)
    assert overdue_at(m) == 13 * HOUR_MS
