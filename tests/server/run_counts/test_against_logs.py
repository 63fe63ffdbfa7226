"""Compares the counts of random nights with a log that has one line for each scheduled time."""

from collections import Counter
from itertools import cycle, islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lockd.server.run_counts.counter import JUST_DUE_MS
from lockd.server.run_counts.tally import UNKNOWN_ZONE
from lockd_client._schedules.cron import checked_cron
from tests.server.run_counts.nights import DAY, HOUR, MINUTE, Night, unix

pytestmark = pytest.mark.slow
MORE_NIGHTS = pytest.mark.long("compares the counts of runs on more kinds of schedule")

CHANGES = [
    ("Europe/Berlin", unix("2026-03-29 01:00")),
    ("Europe/Berlin", unix("2026-10-25 01:00")),
    ("Australia/Lord_Howe", unix("2026-04-04 15:00")),
    ("Australia/Lord_Howe", unix("2026-10-03 15:30")),
    ("America/Santiago", unix("2026-09-06 04:00")),
]
QUIET = [(zone, unix("2026-06-10 00:00")) for zone in ("Asia/Kolkata", "Pacific/Kiritimati", "America/St_Johns", "UTC")]
STEADY = ["* * * * *", "*/15 * * * *", "10,40 * * * *"]
"""These are due at the same moments however the clocks change."""
FIXED = ["30 2 * * *", "0 4 * * *", "@daily", "0,30 2 * * *", "0 2,3 * * *", "15 1-5 * * *", "45 1 * * 1-5"]
OTHERS = ["@hourly", "0 */2 * * *", "*/20 2 * * *", "*/20 2,5 * * *", "*/30 9-17 * * *", "*/7 * * * *", "5 */3 * * sun"]

STRETCHES = st.lists(
    st.tuples(st.sampled_from(["succeeded", "succeeded", "late", "failed", "missed", "missed"]), st.integers(1, 70)),
    min_size=1,
    max_size=6,
).map(lambda stretches: [result for result, length in stretches for _ in range(length if length > 40 else length % 4)])
PAUSES = st.none() | st.tuples(st.floats(0, 1), st.floats(0, 1), st.booleans())
NIGHTS = st.fixed_dictionaries(
    {
        "before": st.floats(0.01, 1),
        "after": st.floats(0.01, 1),
        "since": st.floats(0.01, 2.5),
        "results": STRETCHES.filter(bool),
        "pause": PAUSES,
    }
)


def play(place, cron, *, before, after, since, results, pause, names_zone=False, runs_at_ends=False):
    """Returns the node's counts, and those of the log for the time that the node says it has counted.

    With `runs_at_ends`, the first and the last time have records, so that no offset is assumed beyond them.
    """
    zone, middle = place
    schedule = checked_cron(cron, zone)
    scale = min(2 * DAY, 100 * DAY // schedule.times_per_day)
    start, end = middle - int(before * scale) + 0.5, middle + int(after * scale) + 0.25
    moments = [schedule.next(int(start)).moment]
    while (following := schedule.next(moments[-1]).moment) < end or len(moments) < 2:
        moments.append(following)
    end = max(end, moments[-1] + 50.25)
    plan = dict(zip(moments, cycle(results), strict=False))
    if runs_at_ends:
        plan |= dict.fromkeys((moments[0], moments[-1]), "succeeded")
    paused = range(0)
    if pause:
        first, last = sorted(int(start + each * (end - start)) // MINUTE * MINUTE + 52 for each in pause[:2])
        paused = range(first, last) if start < first < end else paused
    night = Night(start, zone, names_zone=names_zone).use(cron=cron, keep=30 * DAY if runs_at_ends else None).declare()
    log = []
    for moment in sorted([*moments, *paused[:1]]):
        result = plan.get(moment)
        if result is None:
            night.at(moment).pause(len(paused))
        elif result == "missed" or (moment in paused and pause[2] and not runs_at_ends):
            log.append((moment, "skipped" if moment in paused else "missed", False))
        else:
            night.at(moment + (45 if result == "late" else 0.125)).run(succeeds=result != "failed")
            log.append((night.now, "skipped" if moment in paused else result.replace("late", "succeeded"), True))
    counts = night.at(end).counts(int(since * scale))
    assert counts.note or counts.since_unix_ms == 1000 * (end - int(since * scale))
    assert counts.since_unix_ms <= 1000 * max(end - int(since * scale), end - DAY, start)
    # The node leaves out a time whose record, if it had one, would be expiring right now.
    is_borderline = any(0 <= moment - (end - days * DAY) < 10 for moment in moments for days in (1, 2))
    logged = Counter(
        result
        for moment, result, has_record in log
        if 1000 * moment >= counts.since_unix_ms and (has_record or moment < end - JUST_DUE_MS / 1000)
    )
    assert (counts.succeeded, counts.failed, counts.running) == (logged["succeeded"], logged["failed"], 0)
    return counts, (counts.missed, counts.skipped) if is_borderline else (logged["missed"], logged["skipped"])


def check_exact(counts, logged):
    assert (counts.missed, counts.skipped) == logged
    assert not counts.may_have_missed_more


def check_exact_or_minimum(counts, logged):
    if counts.may_have_missed_more:
        assert UNKNOWN_ZONE in counts.note
        assert counts.missed <= logged[0]
        assert counts.skipped <= logged[1]
    else:
        assert (counts.missed, counts.skipped) == logged


@given(st.sampled_from(CHANGES + QUIET), st.sampled_from(STEADY + FIXED + OTHERS), NIGHTS)
def test_counts_are_exact_if_the_schedule_names_its_zone(place, cron, night):
    check_exact(*play(place, cron, **night, names_zone=True))


@MORE_NIGHTS
@given(st.sampled_from(CHANGES + QUIET), st.sampled_from(STEADY), NIGHTS)
def test_counts_are_exact_in_an_unknown_zone_if_the_clocks_make_no_difference(place, cron, night):
    check_exact(*play(place, cron, **night))


@MORE_NIGHTS
@given(st.sampled_from(QUIET), st.sampled_from(FIXED + OTHERS), NIGHTS)
def test_counts_in_an_unknown_zone_are_exact_or_say_that_they_are_a_minimum(place, cron, night):
    check_exact_or_minimum(*play(place, cron, **night))


@given(st.sampled_from(CHANGES), st.sampled_from(FIXED + OTHERS), NIGHTS)
def test_counts_across_a_change_of_unknown_clocks_are_exact_or_say_that_they_are_a_minimum(place, cron, night):
    check_exact_or_minimum(*play(place, cron, **night, runs_at_ends=True))


@MORE_NIGHTS
@given(st.sampled_from(CHANGES + QUIET), st.sampled_from(STEADY + FIXED + OTHERS), NIGHTS)
def test_job_that_has_always_run_has_missed_nothing(place, cron, night):
    counts, _ = play(place, cron, **night | {"results": ["succeeded"], "pause": None})
    assert (counts.missed, counts.skipped) == (0, 0)


@given(
    st.sampled_from(CHANGES + QUIET),
    st.sampled_from([20, 5 * MINUTE, HOUR, 90 * MINUTE, 6 * HOUR, DAY]),
    st.lists(st.none() | st.floats(0, 0.9), min_size=2, max_size=30),
    st.integers(0, 30),
    st.floats(0.1, 40),
)
def test_missed_periods_are_those_that_have_ended_without_a_run(place, every, starts, before, since):
    zone, middle = place
    night = Night(middle - (before + 1) * every, zone).use(every=every)
    schedule, ends = night.schedule, []
    begin = schedule.period_at(night.now).end
    for fraction in [0.5, *starts, 0.5]:
        end = schedule.period_at(begin).end
        if fraction is None:
            ends.append(end)
        else:
            night.at(begin + int(fraction * (end - begin))).run()
        begin = end
    counts = night.counts(int(since * every))
    # A local period counts from the latest moment at which it can have ended.
    slack = every + HOUR if every > HOUR else 0
    assert counts.missed <= sum(1000 * (end + slack) > counts.since_unix_ms for end in ends)
    assert counts.missed >= sum(1000 * (end - min(slack, HOUR)) > counts.since_unix_ms for end in ends)
    assert not counts.may_have_missed_more


@given(st.sampled_from(CHANGES), st.sampled_from(STEADY + FIXED + OTHERS), st.integers(-2 * HOUR, HOUR))
def test_moments_of_a_schedule_are_those_at_which_a_scheduler_starts_it(place, cron, distance):
    schedule, moment = checked_cron(cron, place[0]), place[1] + distance
    for found in islice(schedule.moments_after(moment), 130):
        moment = schedule.next(moment).moment
        assert found == moment
