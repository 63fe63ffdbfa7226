"""Tests which runs are counted, and what the counts say where the records do not tell."""

from itertools import takewhile
from unittest.mock import patch

import pytest

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.versions import SUMMARIES
from lockd.server.run_counts import calendar, counter
from lockd.server.run_counts.counter import EDITED, EXPIRED, INCOMPLETE, NEW, TOO_MANY, RunCounter
from lockd.server.run_counts.tally import UNKNOWN_SCHEDULE, UNKNOWN_ZONE
from tests.machine.driver import call, lock, request
from tests.server.run_counts.nights import DAY, HOUR, MINUTE, Night, unix

T0 = unix("2026-06-10 00:00")
BERLIN, SPRING = "Europe/Berlin", unix("2026-03-29 01:00")


def hourly(start=T0 - 10, **options):
    return Night(start, "Asia/Tokyo", **options).use(cron="@hourly").declare()


def hours(*numbers):
    return [T0 + number * HOUR for number in numbers]


def figures(counts):
    """Returns the counts that are not 0, with a `+` after a minimum."""
    found = {name: getattr(counts, name) for name in ("succeeded", "failed", "skipped", "missed", "running")}
    more = " +" if counts.may_have_missed_more else ""
    return ", ".join(f"{count} {name}" for name, count in found.items() if count) + more


def test_each_run_counts_once_by_its_last_attempt():
    night = hourly().at(T0).run(succeeds=False).run()
    night.at(T0 + HOUR).run(succeeds=False).run(succeeds=False)
    night.at(T0 + 3 * HOUR).ask()
    counts = night.counts(3 * HOUR)
    assert figures(counts) == "1 succeeded, 1 failed, 1 missed, 1 running"
    assert (counts.since_unix_ms, counts.note) == (1000 * T0, "")


def test_cancelled_run_counts_as_failed_even_while_it_is_stopping():
    night = hourly().at(T0)
    key = night.ask(in_use=True).run.key
    night.apply(c.CancelRun(call=call(), request=request(), name="job", key=key))
    assert figures(night.counts(HOUR)) == "1 failed"


def test_long_run_counts_in_the_time_in_which_it_ends():
    night = Night(T0 - 10).use(cron="@daily").declare().at(T0).run(succeeds=False, takes=13 * HOUR)
    assert figures(night.at(T0 + 14 * HOUR).counts(12 * HOUR)) == "1 failed"
    assert figures(night.counts(30 * MINUTE)) == ""


def test_overlapping_run_counts_although_newer_ones_have_ended_earlier():
    night = hourly()
    token = night.at(T0).ask(overlaps=True).token
    night.at(T0 + HOUR).run(overlaps=True).at(T0 + HOUR + 30 * MINUTE).end(token, succeeds=False)
    assert figures(night.counts(10 * MINUTE)) == "1 failed"


def test_time_is_not_missed_until_it_is_a_minute_old():
    night = hourly().run_at(T0)
    assert figures(night.at(T0 + HOUR + 59).counts(HOUR)) == ""
    assert figures(night.at(T0 + HOUR + 61).counts(HOUR)) == "1 missed"


def test_run_that_is_waiting_for_the_lock_is_not_missed_until_it_gives_up():
    night = hourly()
    night.at(T0).ask()
    assert isinstance(night.at(T0 + HOUR).ask(wait_ms=1000 * 30 * MINUTE), o.Queued)
    assert figures(night.at(T0 + HOUR + 20 * MINUTE).counts(HOUR)) == "1 running"
    assert figures(night.at(T0 + HOUR + 40 * MINUTE).counts(HOUR)) == "1 missed, 1 running"


@pytest.mark.parametrize("has_run", [False, True])
def test_extra_run_counts_but_does_not_stand_for_a_scheduled_time(has_run):
    night = hourly(T0 + 10) if not has_run else hourly().run_at(T0)
    night.at(T0 + 2 * HOUR + 10 * MINUTE).run(extra_run="manual-0a1b2c")
    assert figures(night.counts(2 * HOUR)) == "1 succeeded, 2 missed"


def test_times_in_a_pause_are_skipped_whether_or_not_a_host_has_asked():
    night = hourly().run_at(T0).pause(3 * HOUR).run_at(*hours(2, 5))
    assert figures(night.counts(6 * HOUR)) == "2 succeeded, 3 skipped, 1 missed"


def test_other_runs_under_the_name_of_a_job_are_left_out():
    night = hourly().run_at(T0)
    night.end(night.apply(lock("job", once=c.Once("v1", 1000))).token, succeeds=False)
    assert figures(night.counts(HOUR)) == "1 succeeded"


def test_new_job_is_counted_from_its_declaration():
    counts = hourly(T0 + 10).at(T0 + 150 * MINUTE).counts(12 * HOUR)
    assert figures(counts) == "2 missed"
    assert (counts.since_unix_ms, counts.note) == (1000 * (T0 + 10), NEW)


def test_job_that_has_never_run_has_a_minimum_if_the_number_depends_on_its_zone():
    counts = Night(T0 + 8 * HOUR).use(cron="0 9-17 * * *").declare().at(T0 + 12 * HOUR).counts(4 * HOUR)
    assert (figures(counts), counts.note) == ("1 missed +", UNKNOWN_ZONE)


def test_counts_say_that_they_go_back_only_as_far_as_the_records():
    night = hourly().run_at(*hours(*range(30), 31))
    counts = night.at(T0 + 31.5 * HOUR).counts(3650 * DAY)
    assert figures(counts) == "23 succeeded, 1 missed"
    assert (counts.since_unix_ms, counts.note) == (1000 * (night.now - DAY), EXPIRED)


def test_records_that_are_kept_for_longer_are_counted():
    night = hourly().use(cron="@hourly", keep=7 * DAY).run_at(*hours(0, 1, 50))
    assert figures(night.counts(3 * DAY)) == "3 succeeded, 48 missed"


def test_records_that_expired_before_keep_was_raised_are_not_missed():
    night = hourly().run_at(*hours(*range(30))).use(cron="@hourly", keep=30 * DAY).run_at(*hours(*range(30, 60)))
    counts = night.counts(30 * DAY)
    assert (figures(counts), counts.note) == ("30 succeeded", EXPIRED)


def test_runs_of_a_weekday_job_whose_records_have_expired_are_not_missed():
    monday = unix("2026-06-08 04:00")
    night = Night(monday - HOUR).use(cron="0 4 * * 1-5").declare().run_at(*(monday + day * DAY for day in range(5)))
    assert figures(night.at(monday + 4.5 * DAY).counts(7 * DAY)) == "2 succeeded"


def test_job_whose_records_have_all_expired_has_missed_everything_since_its_last_run():
    counts = hourly().run_at(T0).at(T0 + 72.5 * HOUR).counts(2 * DAY)
    assert (figures(counts), counts.note) == ("48 missed", "")


def edited(version):
    night = hourly(version=version).run_at(T0).at(T0 + HOUR).run(succeeds=False)
    return night.at(T0 + 2.25 * HOUR).use(cron="*/30 * * * *").declare()


def test_edit_keeps_the_results_before_it_and_counts_missed_runs_only_after_it():
    counts = edited(SUMMARIES).run_at(*hours(3, 4)).counts(4 * HOUR + 5)
    assert (figures(counts), counts.note) == ("3 succeeded, 1 failed, 2 missed +", EDITED)


def test_edit_before_the_requested_time_needs_no_note():
    counts = edited(SUMMARIES).run_at(*hours(3, 4)).counts(100 * MINUTE)
    assert (figures(counts), counts.note) == ("2 succeeded, 2 missed", "")


def test_cluster_that_does_not_store_the_time_of_an_edit_counts_from_the_first_known_time_after_it():
    night = edited(SUMMARIES - 1)
    assert figures(night.at(T0 + 2.75 * HOUR).counts(2 * HOUR)) == "1 failed, 1 missed +"
    counts = night.run_at(*hours(3, 4)).counts(4 * HOUR + 5)
    assert (figures(counts), counts.note) == ("3 succeeded, 1 failed, 1 missed +", EDITED)


@pytest.mark.parametrize("version", [SUMMARIES - 1, SUMMARIES])
def test_job_that_was_edited_before_its_first_run_is_counted_from_the_edit(version):
    night = hourly(version=version).at(T0 + 2.25 * HOUR).use(cron="*/30 * * * *").declare()
    counts = night.at(T0 + 3.25 * HOUR).counts(3 * HOUR)
    assert (figures(counts), counts.note) == ("2 missed +", EDITED)


def test_forgotten_run_is_not_missed():
    counts = hourly().run_at(*hours(0, 1, 2, 4)).forget("2026-06-10T10:00").counts(4 * HOUR + 5)
    assert (figures(counts), counts.note) == ("3 succeeded, 1 missed +", INCOMPLETE)


def test_time_in_which_a_job_was_retired_is_not_missed():
    night = hourly().run_at(T0).forget().at(T0 + 3.5 * HOUR).declare().run_at(*hours(5))
    assert figures(night.counts(5 * HOUR)) == "2 succeeded, 1 missed +"


@pytest.mark.parametrize(
    ("cron", "before", "after", "expected"),
    [
        ("* * * * *", SPRING - 3 * MINUTE, SPRING + 2 * MINUTE, "2 succeeded, 4 missed"),
        ("30 2 * * *", SPRING - 23.5 * HOUR, SPRING + 23.5 * HOUR, "2 succeeded, 1 missed"),
        ("0 1,4,7 * * *", SPRING - HOUR, SPRING + 4 * HOUR, "2 succeeded, 1 missed"),
        ("0,30 2 * * *", SPRING - 23.5 * HOUR, SPRING, "2 succeeded"),
        ("0 */3 * * *", SPRING - 5 * HOUR, SPRING + 6 * HOUR, "2 succeeded, 2 missed +"),
    ],
)
def test_gap_with_a_change_to_summer_time_is_counted_without_the_name_of_the_zone(cron, before, after, expected):
    night = Night(before - 10, BERLIN).use(cron=cron, keep=7 * DAY).declare().run_at(before, after)
    assert figures(night.counts(after - before + 5)) == expected


@pytest.mark.parametrize("cron", ["*/20 2,5 * * *", "0,30 2 * * *"])
def test_times_that_the_clocks_may_have_skipped_before_the_first_run_are_not_missed(cron):
    night = Night(SPRING - 5 * HOUR, BERLIN).use(cron=cron).declare()
    assert figures(night.run_at(night.schedule.next(SPRING - 1).moment).counts(12 * HOUR)) == "1 succeeded +"


def test_first_run_is_missed_once_if_the_clocks_have_moved_it():
    night = Night(SPRING - HOUR, BERLIN).use(cron="17 2 * * *").declare()
    assert figures(night.at(SPRING + HOUR).counts(12 * HOUR)) == "1 missed"


def test_period_is_missed_only_once_it_has_ended():
    night = Night(T0).use(every=HOUR).run()
    assert figures(night.at(T0 + 2 * HOUR - 1).counts(HOUR)) == ""
    assert figures(night.at(T0 + 2 * HOUR + 1).counts(HOUR)) == "1 missed"


def test_period_that_ends_in_a_pause_is_skipped():
    night = Night(T0).use(every=HOUR).run().pause(2.5 * HOUR)
    assert figures(night.at(T0 + 3.5 * HOUR).counts(3 * HOUR)) == "1 skipped, 1 missed"


def test_local_day_is_missed_once_it_has_ended_in_every_possible_zone():
    night = Night(T0 + 4 * HOUR, BERLIN).use(every=DAY).run()
    assert figures(night.at(T0 + DAY).counts(12 * HOUR)) == ""
    assert figures(night.at(T0 + DAY + 20 * HOUR).counts(12 * HOUR)) == " +"
    assert figures(night.at(T0 + 2 * DAY + 5 * HOUR).counts(12 * HOUR)) == "1 missed"


def test_seconds_of_a_long_gap_are_counted_without_visiting_them():
    night = Night(T0).use(every=1).run(takes=0.5).at(T0 + 20 * DAY)
    assert night.counts(3650 * DAY).missed == 20 * DAY - 1


@pytest.mark.parametrize(
    ("key", "period_ms", "schedule"),
    [
        ("run-1", 0, c.Schedule("when the moon is full", 1000, 1000 * (T0 + 1))),
        ("run-1", 0, c.Schedule("@hourly", 1000)),
        ("2026-06-10T00:00", 0, c.Schedule("0 0 30 2 *", 1000, 1000 * (T0 + 1))),
        ("9999-12-31T23:59", 0, c.Schedule("0 9-17 * * * Mars/Olympus", 1000, 1000 * (T0 + 1))),
        ("0001-01-01", 0, c.Schedule("0 9-17 * * * Europe", 1000, 1000 * (T0 + 1))),
        ("run-1", 1500, None),
    ],
)
def test_keys_and_schedules_that_a_caller_has_made_up_give_a_minimum(key, period_ms, schedule):
    night = Night(T0)
    night.end(night.apply(lock("job", once=c.Once(key, 1000 * DAY, period_ms=period_ms), schedule=schedule)).token)
    counts = night.at(T0 + 5 * HOUR).counts(5 * HOUR)
    assert counts.succeeded == 1
    assert counts.may_have_missed_more
    assert counts.note in (UNKNOWN_SCHEDULE, UNKNOWN_ZONE)


def test_only_so_many_records_of_a_job_are_examined():
    night = Night(T0).use(every=MINUTE).run_at(*range(T0, T0 + 10 * MINUTE, MINUTE))
    with patch.object(counter, "RUNS_MAX", 4):
        counts = night.counts(HOUR)
    assert figures(counts) == "4 succeeded"
    assert (counts.since_unix_ms, counts.note) == (1000 * (T0 + 6 * MINUTE), TOO_MANY)


def test_only_a_week_of_minutes_is_examined():
    counts = Night(T0).use(cron="* * * * *").declare().at(T0 + 25 * DAY).counts(3650 * DAY)
    assert (counts.missed, counts.note) == (7 * 24 * 60 - 1, TOO_MANY)


def test_jobs_with_the_same_schedule_share_its_times():
    night = hourly().run_at(T0)
    night.name = "other"
    night.declare().run().at(T0 + 5.5 * HOUR)
    counter = RunCounter(night.state, 1000 * (T0 + 5 * HOUR + 30 * MINUTE), 1000 * 12 * HOUR)
    assert counter.count(night.state.jobs["job"]).missed == 5
    with patch.object(calendar, "_search", side_effect=AssertionError):
        assert counter.count(night.state.jobs["other"]).missed == 5


def test_schedule_of_a_punctual_job_is_not_parsed():
    night = hourly().run_at(*hours(0, 1, 2))
    with patch.object(calendar, "_parse", side_effect=AssertionError):
        assert figures(night.counts(90 * MINUTE)) == "2 succeeded"


@pytest.mark.parametrize("since", [12 * HOUR, DAY])
@pytest.mark.parametrize("cron", ["0 */3 * * *", "0,30 9-17 * * *"])
def test_failure_from_before_a_change_of_the_clocks_casts_no_doubt_on_later_days(cron, since):
    night = Night(SPRING - DAY, BERLIN).use(cron=cron).declare()
    moments = takewhile(lambda moment: moment < SPRING + 3 * DAY, night.schedule.moments_after(SPRING - DAY))
    night.at(next(moments)).run(succeeds=False).run_at(*moments)
    counts = night.at(night.now + 10 * MINUTE).counts(since)
    assert (counts.missed, counts.note) == (0, "")


def test_jobs_with_the_same_gap_have_their_own_pauses():
    night = hourly().run_at(T0)
    night.name = "paused"
    night.run().pause(2.5 * HOUR).at(T0 + 5.5 * HOUR).apply()
    counter = RunCounter(night.state, 1000 * (T0 + 5 * HOUR + 30 * MINUTE), 1000 * 5 * HOUR)
    assert [figures(counter.count(job)) for job in night.state.jobs.values()] == ["5 missed", "2 skipped, 3 missed"]
