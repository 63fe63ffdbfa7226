"""Tests when scheduled jobs are due, overdue and failed, which grants are attempts, and who gets room for a record."""

from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import jobs, runs
from lockd.machine import outcomes as o
from lockd.machine.constants import DAY_MS, JOB_KEEP_MS
from lockd.machine.versions import RUNS, SCHEDULES
from tests.machine.driver import Machine, again, call, cancel, lock, renew, request, take_over, unlock, withdraw

HOUR_MS = 3_600_000


def scheduled(key: str, due_in_ms: int = DAY_MS, allowance_ms: int = 0) -> dict[str, Any]:
    """Returns the fields of a request for a job whose next run is due after this time."""
    return {"once": c.Once(key, 70 * DAY_MS), "schedule": c.Schedule("0 4 * * 1-5", due_in_ms, 0, allowance_ms)}


def every(key: str, period_ms: int = DAY_MS) -> dict[str, Any]:
    return {"once": c.Once(key, 2 * period_ms, period_ms=period_ms)}


def attempt(m: Machine, name: str = "a", *, succeeds: bool = True, **how: Any) -> None:
    m.run(replace(unlock(m.hold(name, **how)), succeeded=succeeds))


def give_back(token: int) -> c.Release:
    return replace(unlock(token), unused=True)


def overdue_at(m: Machine) -> int:
    return jobs.overdue_ms(m.state, m.state.jobs["a"])


def forget_prefix(prefix: str, after: Any = None) -> c.ForgetRun:
    cursor = {"after": after.name, "after_token": after.first_token} if after else {}
    return c.ForgetRun(call=call(), request=request(), name=prefix, is_prefix=True, **cursor)


@pytest.mark.parametrize(
    ("how", "expected_ms"),
    [
        (scheduled("friday", 3 * DAY_MS), 3 * DAY_MS + 12 * HOUR_MS),
        (scheduled("noon", HOUR_MS), HOUR_MS * 3 // 2),
        (scheduled("january", 31 * DAY_MS, allowance_ms=5), 31 * DAY_MS + 5),
        (every("monday"), DAY_MS + 12 * HOUR_MS),
        (every("week", 7 * DAY_MS), 7 * DAY_MS + 12 * HOUR_MS),
        (every("monday") | {"schedule": c.Schedule(allowance_ms=5)}, DAY_MS + 5),
    ],
)
def test_job_is_overdue_when_its_next_run_was_due_and_its_allowance_has_passed(how, expected_ms):
    m = Machine()
    attempt(m, **how)
    index = m.state.job_index
    assert (index.count_overdue(expected_ms), index.count_overdue(expected_ms + 1)) == (0, 1)


def test_time_until_the_next_run_counts_from_the_arrival_of_a_request_that_waited():
    m = Machine()
    other = m.hold("a")
    m.wait("a", **scheduled("monday"))
    m.run(unlock(other), at=HOUR_MS)
    m.run(replace(unlock(m.tokens("a")[0]), succeeded=True))
    assert overdue_at(m) == DAY_MS + 12 * HOUR_MS


def test_failed_attempts_do_not_postpone_the_time_at_which_a_job_is_overdue():
    m = Machine()
    attempt(m, **scheduled("monday"))
    for day in 1, 2:
        m.entry(at=day * DAY_MS)
        attempt(m, succeeds=False, **scheduled(str(day)))
    assert overdue_at(m) == DAY_MS + 12 * HOUR_MS


def test_late_run_of_an_earlier_period_does_not_make_a_job_overdue_sooner():
    m = Machine()
    attempt(m, **scheduled("tuesday"))
    attempt(m, **scheduled("monday", due_in_ms=60_000))
    assert overdue_at(m) == DAY_MS + 12 * HOUR_MS


def test_monthly_job_is_still_listed_a_month_after_it_became_overdue():
    m = Machine()
    january: dict[str, Any] = scheduled("january", 31 * DAY_MS) | {"once": c.Once("january", 31 * DAY_MS)}
    attempt(m, **january)
    end_ms = overdue_at(m) + JOB_KEEP_MS
    m.entry(at=end_ms)
    assert (len(m.state.runs), len(m.state.jobs)) == (0, 1)
    m.entry(at=end_ms + 1)
    assert not m.state.jobs


def test_job_has_failed_from_the_end_of_a_failed_attempt_until_its_next_success():
    m = Machine()
    token = m.hold("a", ttl_ms=10, **scheduled("monday"))
    assert not m.state.jobs["a"].has_failed
    m.entry(at=11)
    assert list(m.state.job_index.failed) == ["a"]
    token = m.hold("a", **scheduled("monday"))
    m.restart()
    assert list(m.state.job_index.failed) == ["a"]
    m.run(replace(unlock(token), succeeded=True))
    assert list(m.state.job_index.failed) == []


@pytest.mark.parametrize("end", [cancel, withdraw, None], ids=["cancelled", "withdrawn", "given back"])
@pytest.mark.parametrize("earlier", [None, "failed", "succeeded"])
def test_unused_grant_leaves_the_run_record_and_the_job_as_they_were(end, earlier):
    m = Machine()
    if earlier:
        attempt(m, succeeds=earlier == "succeeded", **scheduled("monday" if earlier == "succeeded" else "tuesday"))
    before = dict(m.state.runs), dict(m.state.jobs), m.state.run_bytes
    ask = lock("a", **scheduled("tuesday"))
    grant: Any = m.run(ask, at=HOUR_MS)
    m.restart()
    m.run(end(ask) if end else give_back(grant.token))
    assert (m.state.runs, m.state.jobs, m.state.run_bytes) == before


def test_cancelled_waiters_do_not_use_up_the_attempts():
    m, once = Machine(), c.Once("k", DAY_MS, max_attempts=3)
    token = m.hold("a", once=once)
    waiters = [m.wait("a", once=once) for _ in range(9)]
    m.run(unlock(token))
    for waiter in waiters[:-1]:
        m.run(cancel(waiter))
    assert isinstance(m.last_answer(waiters[-1]), o.Granted)
    assert m.state.runs["a", "k"].attempts == 2


def test_grant_that_was_taken_over_counts_as_an_attempt_even_if_it_is_given_back():
    m = Machine()
    taken: Any = m.run(take_over(m.hold("a", ttl_ms=1_000, once=c.Once("k", DAY_MS))))
    m.run(give_back(taken.token))
    assert m.state.runs["a", "k"].attempts == 1


def test_established_job_is_admitted_until_its_own_records_fill_the_quota():
    m = Machine()
    m.run(c.SetQuota(call=call(), request=request(), prefix="a", bounds=(c.QuotaLimit(c.QuotaResource.RUNS, 2),)))
    attempt(m, **scheduled("monday"))
    attempt(m, "a/file", once=c.Once("k", DAY_MS))
    assert isinstance(m.run(lock("a/new job", **scheduled("tuesday"))), o.OverQuota)
    assert isinstance(m.run(lock("a", once=c.Once("not periodic", DAY_MS))), o.OverQuota)
    attempt(m, **scheduled("tuesday"))
    assert isinstance(m.run(lock("a", **scheduled("wednesday"))), o.OverQuota)


def test_forgetting_by_prefix_goes_past_the_records_that_it_must_keep():
    m = Machine()
    for name in "a", "b/1", "b/2", "b/2", "b/3", "c":
        attempt(m, name, once=c.Once(str(len(m.state.runs)), DAY_MS))
    for name in "b/0", "b/1":
        m.hold(name, once=c.Once("held", DAY_MS))
    pages: list[Any] = []
    with patch.object(runs, "RUNS_PER_ENTRY", 2):
        while not pages or pages[-1].run:
            ask = forget_prefix("b/", pages[-1].run if pages else None)
            pages.append(m.run(ask))
            assert m.run(replace(ask, call=call())) == pages[-1]
    assert [(page.count, page.kept) for page in pages] == [(0, 2), (2, 0), (2, 0)]
    assert sorted(name for name, _ in m.state.runs) == ["a", "b/0", "b/1", "c"]


@pytest.mark.parametrize(("version", "kind"), [(RUNS, o.EventKind.EXPIRED), (SCHEDULES, o.EventKind.RELEASED)])
def test_lease_of_a_finished_holder_lasts_its_full_time_and_ends_as_a_release(version, kind):
    m = Machine(version=version)
    token = m.hold("a", ttl_ms=100)
    m.run(replace(renew(token, 0), finished=True), at=10)
    m.entry(at=100)
    assert token in m.state.holds
    m.entry(at=101)
    assert m.events[-1].kind is kind


def test_machine_version_8_ignores_schedules_and_counts_unused_grants():
    m = Machine(version=RUNS)
    ask = lock("a", **scheduled("monday"))
    grant: Any = m.run(ask)
    assert m.run(again(ask)) == grant
    m.run(give_back(grant.token))
    assert (m.state.jobs, m.state.runs["a", "monday"].attempts, m.state.runs["a", "monday"].schedule) == ({}, 1, "")


def test_job_from_machine_version_8_stays_overdue_at_the_same_time_until_it_succeeds():
    m, week_ms = Machine(version=RUNS), 7 * DAY_MS
    attempt(m, **every("first", week_ms))
    m.begin(2, version=SCHEDULES)
    m.entry(at=week_ms)
    attempt(m, succeeds=False, **every("second", week_ms))
    assert overdue_at(m) == week_ms * 3 // 2
    attempt(m, **every("second", week_ms))
    assert overdue_at(m) == 2 * week_ms + 12 * HOUR_MS
