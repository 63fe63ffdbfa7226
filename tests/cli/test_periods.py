"""Tests how --since and --until are combined into a period."""

import pytest

from lockd.cli.periods import moment, period
from tests.support.time_zones import time_zone


@pytest.mark.parametrize(
    ("now", "since", "until", "start", "end"),
    [
        ("12-27 06:25", "22:00", "08:00", "12-26 22:00", "12-27 08:00"),
        ("12-27 09:00", "22:00", "08:00", "12-26 22:00", "12-27 08:00"),
        ("12-27 23:00", "22:00", "08:00", "12-27 22:00", "12-28 08:00"),
        ("12-27 12:00", "09:00", "17:00", "12-27 09:00", "12-27 17:00"),
        ("12-27 06:25", "09:00", "17:00", "12-26 09:00", "12-26 17:00"),
        ("12-27 06:25", "08:00", "08:00", "12-26 08:00", "12-27 08:00"),
        ("12-27 06:25", "2h", "08:00", "12-27 04:25", "12-27 08:00"),
        ("12-27 06:25", "2026-12-26 22:00", "08:00", "12-26 22:00", "12-27 08:00"),
        ("12-27 06:25", "22:00", "2026-12-01 08:00", "11-30 22:00", "12-01 08:00"),
        ("03-29 06:25", "22:00", "08:00", "03-28 22:00", "03-29 08:00"),  # Daylight saving time begins.
    ],
)
def test_since_and_until_as_times_of_day_select_the_most_recently_started_period(now, since, until, start, end):
    with time_zone("Europe/Berlin"):
        now, start, end = (moment(f"2026-{text}", 0) for text in (now, start, end))
        assert period(since, until, now) == (start, end)
