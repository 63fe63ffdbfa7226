"""Tests the keys and the ends of the periods of scheduled jobs."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from lockd_client._schedules.periods import DAY_S, HOUR_S, WEEK_S, Schedule, checked_schedule
from tests.support.time_zones import time_zone


def unix(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("every", "zone", "moment", "key", "end"),
    [
        (10, "UTC", "2026-01-01 00:00:19.999+00:00", "2026-01-01T00:00:10Z/10s", "2026-01-01 00:00:20+00:00"),
        (300, "Asia/Tokyo", "2026-01-01 09:05+09:00", "2026-01-01T00:05Z/5m", "2026-01-01 09:10+09:00"),
        (HOUR_S, "Asia/Kolkata", "2026-01-01 06:00+05:30", "2026-01-01T00:00Z/1h", "2026-01-01 06:30+05:30"),
        (WEEK_S, "Europe/London", "2027-01-03 23:59+00:00", "2026-12-28/7d", "2027-01-04 00:00+00:00"),
        # The hour from 02:00 happens twice.
        (HOUR_S, "Europe/Berlin", "2026-10-25 02:00+02:00", "2026-10-25T00:00Z/1h", "2026-10-25 02:00+01:00"),
        (HOUR_S, "Europe/Berlin", "2026-10-25 02:00+01:00", "2026-10-25T01:00Z/1h", "2026-10-25 03:00+01:00"),
        (DAY_S, "Europe/Berlin", "2026-10-25 02:30+02:00", "2026-10-25/1d", "2026-10-26 00:00+01:00"),
        (DAY_S, "Europe/Berlin", "2026-10-25 02:30+01:00", "2026-10-25/1d", "2026-10-26 00:00+01:00"),
        (3 * HOUR_S, "Europe/Berlin", "2026-10-25 00:00+02:00", "2026-10-25T00:00/3h", "2026-10-25 03:00+01:00"),
        # The end of the period does not exist.
        (5400, "Europe/London", "2026-03-29 00:10+00:00", "2026-03-29T00:00/90m", "2026-03-29 02:00+01:00"),
        (DAY_S, "America/Sao_Paulo", "2018-11-03 12:00-03:00", "2018-11-03/1d", "2018-11-04 01:00-02:00"),
        (DAY_S, "Pacific/Apia", "2011-12-29 12:00-10:00", "2011-12-29/1d", "2011-12-31 00:00+14:00"),
    ],
)
def test_scheduled_job_period_is_the_same_whether_its_time_zone_is_explicit_or_the_system_default(
    every, zone, moment, key, end
):
    with time_zone("Pacific/Chatham"):
        assert checked_schedule(every, zone).period_at(unix(moment)) == (key, unix(end))
    with time_zone(zone):
        assert checked_schedule(every, None).period_at(unix(moment)) == (key, unix(end))


@pytest.mark.parametrize("zone", ["America/Havana", "Australia/Lord_Howe", "Africa/Casablanca"])
@pytest.mark.parametrize(("every", "count"), [(6 * HOUR_S, 4 * 364), (DAY_S, 364), (WEEK_S, 52)])
@pytest.mark.slow_but_first
def test_scheduled_job_periods_cover_a_year_without_gaps_or_repeats(zone, every, count):
    schedule = Schedule(every, ZoneInfo(zone))
    moment, keys = datetime(2024, 1, 1, tzinfo=schedule.zone).timestamp(), []
    for _ in range(count):
        period = schedule.period_at(moment)
        assert schedule.period_at(period.end - 0.001) == period
        keys.append(period.key)
        moment = period.end
    assert keys == sorted(set(keys))
    assert moment == datetime(2024, 12, 30, tzinfo=schedule.zone).timestamp()
