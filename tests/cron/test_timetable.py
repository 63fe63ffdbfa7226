"""Tests when the scheduler starts its jobs, and what it says about the times that it misses."""

from dataclasses import replace
from typing import Any

import pytest

from lockd.cron.crontab import CrontabJob
from lockd.cron.timetable import Due, Timetable
from lockd_client import Intervention, PeriodicJob, RunRecord
from lockd_client._schedules.cron import checked_cron
from tests.cron.schedulers import unix
from tests.support.time_zones import time_zone


def at(time):
    return unix(f"2024-01-{time}")


def job(expression, command="true"):
    return CrontabJob(name="a", line=1, schedule=checked_cron(expression, "UTC"), command=command)


def loaded(expression, time, catch_up=900):
    timetable = Timetable(catch_up)
    list(timetable.replace([job(expression)], at(time)))
    return timetable


def told(decisions):
    return [f"start {each.time.key}" if isinstance(each, Due) else each.text for each in decisions]


def known(expression, time, *, succeeded=True, running=False):
    """Returns the job as the cluster lists it after an attempt at this time."""
    schedule = checked_cron(expression, "UTC")
    period = schedule.period_at(at(time))
    blank: dict[str, Any] = dict.fromkeys(("token", "ended", "expires_in", "every", "owner", "identity"), 0)
    run = RunRecord(
        name="a",
        key=period.key,
        succeeded=succeeded,
        running=running,
        began=at(time),
        attempts=1,
        schedule=schedule.label,
        **blank,
    )
    success = run if succeeded else None
    return PeriodicJob(
        name="a", every=0, last_attempt=run, last_success=success, overdue_at=0, overdue=False, due_at=period.end
    )


def test_job_starts_at_its_time_and_only_once():
    timetable = loaded("0 4 * * *", "01T03:00")
    seen = [told(timetable.advance(at("01T04:00") + offset)) for offset in (-0.001, 0, 1, -1, 0.5)]
    assert seen == [[], ["start 2024-01-01T04:00"], [], [], []]


def test_pause_makes_up_for_the_latest_time_and_names_the_others():
    span = "from 2024-01-01T04:00 to 2024-01-01T04:10"
    assert told(loaded("*/5 * * * *", "01T03:59").advance(at("01T04:17"))) == [
        f"this host missed the times {span}, because it was paused or its clock jumped",
        "start 2024-01-01T04:15",
    ]


@pytest.mark.parametrize(
    ("catch_up", "time", "is_started"),
    [(900, "01T04:15", True), (900, "01T04:16", False), (7200, "01T05:59", True), (0, "01T04:00:30", True)],
)
def test_time_is_made_up_for_only_within_the_limit(catch_up, time, is_started):
    (said,) = told(loaded("0 4 * * *", "01T03:00", catch_up).advance(at(time)))
    assert said.startswith("start 2024-01-01T04:00" if is_started else "this host missed 2024-01-01T04:00 by 16m")


def test_job_goes_on_after_a_clock_that_was_far_ahead_is_corrected():
    timetable = loaded("0 4 * * *", "01T03:00")
    for time in ("30T12:00", "01T03:30"):
        list(timetable.advance(at(time)))
    assert told(timetable.advance(at("01T04:00"))) == ["start 2024-01-01T04:00"]


def test_time_that_a_new_system_zone_moves_into_the_past_is_reported():
    timetable = Timetable(900)
    with time_zone("UTC"):
        list(timetable.replace([replace(job("@daily"), schedule=checked_cron("0 4 * * *", None))], at("05T01:00")))
        list(timetable.catch_up(["a"], [], at("05T01:00")))
    with time_zone("EET-2"):
        assert told(timetable.advance(at("05T03:00"), has_new_zone=True)) == []
        (said,) = told(timetable.catch_up(timetable.undecided, [known("0 4 * * *", "04T04:00")], at("05T03:00")))
    assert said.startswith("2024-01-05T04:00 is not caught up on, because it is 1h")


def test_edited_command_keeps_its_place_and_an_edited_schedule_gets_a_new_one():
    timetable = loaded("0 4 * * *", "01T03:00")
    assert told(timetable.replace([job("0 4 * * *", "new")], at("01T04:00:01"))) == []
    assert [due.job.command for due in timetable.advance(at("01T04:00:01"))] == ["new"]
    assert told(timetable.replace([job("0 5 * * *")], at("01T04:01"))) == [
        "next due at 2024-01-01T05:00 (0 5 * * * UTC)"
    ]


@pytest.mark.parametrize(
    ("time", "jobs", "expected"),
    [
        ("05T04:10", [], ["2024-01-05T04:00 is not caught up on, because the cluster has never seen this job run"]),
        ("05T09:00", [], []),
        ("05T04:10", [known("0 4 * * *", "05T04:00")], []),
        ("05T04:10", [known("0 4 * * *", "04T04:00")], ["start 2024-01-05T04:00"]),
        ("05T04:10", [known("0 4 * * *", "05T04:00", succeeded=False)], ["start 2024-01-05T04:00"]),
        ("05T04:10", [known("0 4 * * *", "03T04:00")], ["no host ran 2024-01-04T04:00", "start 2024-01-05T04:00"]),
        ("05T04:16", [known("0 4 * * *", "04T04:00")], ["2024-01-05T04:00 is not caught up on, because it is 16m"]),
        ("05T04:10", [known("55 3 * * *", "05T03:55")], ["2024-01-05T04:00 is not caught up on, because the job has"]),
        ("05T04:10", [known("5 4 * * *", "05T04:05", succeeded=False, running=True)], ["2024-01-05T04:00 is not"]),
        ("10T04:02", [known("0 6 1 * *", "01T06:00")], ["start 2024-01-10T04:00"]),
        ("05T04:10", [known("0 6 * * *", "04T06:00")], ["start 2024-01-05T04:00"]),
        ("05T09:00", [known("0 4 * * *", "05T04:00", succeeded=False, running=True)], ["start 2024-01-05T04:00"]),
        ("05T09:00", [known("0 4 * * *", "05T04:00", succeeded=False)], ["2024-01-05T04:00 is not caught up on"]),
        ("05T04:10", [known("55 3 * * *", "04T03:55")], ["start 2024-01-05T04:00"]),
        ("05T04:10", [replace(known("0 4 * * *", "04T04:00"), name="ab")], ["2024-01-05T04:00 is not caught up on"]),
    ],
)
def test_time_before_the_start_is_made_up_for_according_to_the_clusters_records(time, jobs, expected):
    timetable = loaded("0 4 * * *", time)
    said = told(timetable.catch_up(timetable.undecided, jobs, at(time)))
    assert [text[: len(start)] for text, start in zip(said, expected, strict=True)] == expected
    assert timetable.undecided == []


@pytest.mark.parametrize(
    ("until", "expected"),
    [
        ("02T03:59", "start 2024-01-02T04:00"),
        ("02T04:01", "2024-01-02T04:00 is not caught up on, because the job was paused"),
    ],
)
def test_time_within_a_pause_is_not_caught_up_on_even_if_no_host_asked_for_it(until, expected):
    pause = Intervention(reason="repairs", by="ann", by_identity="", since=at("02T01:00"), until=at(until))
    paused = replace(known("0 4 * * *", "01T04:00"), pause=pause)
    (said,) = told(loaded("0 4 * * *", "02T04:05").catch_up(["a"], [paused], at("02T04:05")))
    assert said.startswith(expected)
