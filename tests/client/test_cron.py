"""Tests the syntax of cron expressions, and the keys and periods that they give."""

from datetime import datetime
from itertools import pairwise

import pytest

from lockd_client import InvalidArgument
from lockd_client._schedules.cron import checked_cron
from lockd_client._schedules.periods import unknown_system_zone
from tests.suites.cron_year.debian_cron import starts
from tests.support.time_zones import time_zone

DAY_S = 86_400
LONDON, LORD_HOWE, SANTIAGO = "Europe/London", "Australia/Lord_Howe", "America/Santiago"

# Released clients must agree with later ones, so never change a row of this table.
KEYS = [
    ("0 4 * * *", "UTC", "2026-01-02 03:59:54+00:00", "2026-01-01T04:00", "2026-01-02 04:00+00:00"),
    ("0 4 * * *", "UTC", "2026-01-02 03:59:55+00:00", "2026-01-02T04:00", "2026-01-03 04:00+00:00"),
    ("0 4 * * *", "Asia/Kolkata", "2026-01-02 04:00+05:30", "2026-01-02T04:00", "2026-01-03 04:00+05:30"),
    ("0 4 * * 1-5", LONDON, "2026-06-07 12:00+01:00", "2026-06-05T04:00", "2026-06-08 04:00+01:00"),
    ("0  4\t* * MON-Fri", LONDON, "2026-06-07 12:00+01:00", "2026-06-05T04:00", "2026-06-08 04:00+01:00"),
    ("* * * * *", "UTC", "2026-01-01 00:00:54.900+00:00", "2026-01-01T00:00", "2026-01-01 00:01+00:00"),
    ("5-5/10 * * * *", "UTC", "2026-01-01 00:30+00:00", "2026-01-01T00:05", "2026-01-01 01:05+00:00"),
    ("0 0 29 2 *", "UTC", "2026-01-01 00:00+00:00", "2024-02-29T00:00", "2028-02-29 00:00+00:00"),
    ("@hourly", "Asia/Kolkata", "2026-01-01 06:10+05:30", "2026-01-01T06:00", "2026-01-01 07:00+05:30"),
    ("@daily", "UTC", "2026-01-31 12:00+00:00", "2026-01-31T00:00", "2026-02-01 00:00+00:00"),
    ("@midnight", "UTC", "2026-01-31 12:00+00:00", "2026-01-31T00:00", "2026-02-01 00:00+00:00"),
    ("@weekly", "UTC", "2026-01-31 12:00+00:00", "2026-01-25T00:00", "2026-02-01 00:00+00:00"),
    ("@monthly", "UTC", "2026-01-31 12:00+00:00", "2026-01-01T00:00", "2026-02-01 00:00+00:00"),
    ("@yearly", "UTC", "2026-07-01 00:00+00:00", "2026-01-01T00:00", "2027-01-01 00:00+00:00"),
    ("@annually", "UTC", "2026-07-01 00:00+00:00", "2026-01-01T00:00", "2027-01-01 00:00+00:00"),
    # Either kind of day is enough, unless one of the two fields begins with an asterisk.
    ("0 0 13 * 5", "UTC", "2026-01-12 00:00+00:00", "2026-01-09T00:00", "2026-01-13 00:00+00:00"),
    ("0 0 */2 * 5", "UTC", "2026-01-12 00:00+00:00", "2026-01-09T00:00", "2026-01-23 00:00+00:00"),
    # The clocks go forward.
    ("30 1 * * *", LONDON, "2026-03-29 00:59+00:00", "2026-03-28T01:30", "2026-03-29 02:00+01:00"),
    ("30 1 * * *", LONDON, "2026-03-29 02:00+01:00", "2026-03-29T01:30", "2026-03-30 01:30+01:00"),
    ("0 1,2 * * *", LONDON, "2026-03-29 02:00+01:00", "2026-03-29T02:00", "2026-03-30 01:00+01:00"),
    ("30 * * * *", LONDON, "2026-03-29 02:00+01:00", "2026-03-29T00:30", "2026-03-29 02:30+01:00"),
    ("15 2 * * *", LORD_HOWE, "2026-10-04 02:30+11:00", "2026-10-04T02:15", "2026-10-05 02:15+11:00"),
    ("@daily", SANTIAGO, "2026-09-06 01:00-03:00", "2026-09-06T00:00", "2026-09-07 00:00-03:00"),
    ("0 4 * * *", "Pacific/Apia", "2011-12-31 00:00+14:00", "2011-12-30T04:00", "2011-12-31 04:00+14:00"),
    # The clocks go back.
    ("30 1 * * *", LONDON, "2026-10-25 01:30+01:00", "2026-10-25T01:30", "2026-10-26 01:30+00:00"),
    ("30 1 * * *", LONDON, "2026-10-25 01:10+00:00", "2026-10-25T01:30", "2026-10-26 01:30+00:00"),
    ("30 * * * *", LONDON, "2026-10-25 01:10+00:00", "2026-10-25T01:30", "2026-10-25 01:30+00:00"),
    ("30 * * * *", LONDON, "2026-10-25 01:30+00:00", "2026-10-25T01:30/repeated", "2026-10-25 02:30+00:00"),
    ("*/15 1 * * *", LORD_HOWE, "2026-04-05 01:45+10:30", "2026-04-05T01:45/repeated", "2026-04-06 01:00+10:30"),
]


def unix(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(("expression", "zone", "moment", "key", "end"), KEYS)
def test_cron_key_is_the_latest_scheduled_local_time(expression, zone, moment, key, end):
    with time_zone("Pacific/Chatham"):
        assert checked_cron(expression, zone).period_at(unix(moment)) == (key, unix(end))
    with time_zone(zone):
        assert checked_cron(expression, None).period_at(unix(moment)) == (key, unix(end))


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        *((LONDON, day) for day in ("2026-03-29", "2026-10-25")),
        *((LORD_HOWE, day) for day in ("2026-04-05", "2026-10-04")),
        *((SANTIAGO, day) for day in ("2026-04-05", "2026-09-06")),
        ("Antarctica/Troll", "2026-10-25"),
    ],
)
@pytest.mark.slow
def test_cron_periods_match_the_starts_of_debians_cron_when_the_clocks_change(zone, day):
    middle = int(unix(f"{day} 00:00+00:00"))
    for expression in ("*/25 * * * *", "0 */2 * * *", "0,40 0-2,23 * * *", "*/20 1,23 * * *", "59 1 * * *"):
        schedule, keys = checked_cron(expression, zone), []
        for (start, local), (end, _) in pairwise(starts(expression, zone, middle - 2 * DAY_S, middle + 2 * DAY_S)):
            (period,) = {schedule.period_at(moment) for moment in (start - 5, (start + end) / 2, end - 6)}
            assert (period.key[:16], period.end) == (local.isoformat(timespec="minutes"), end)
            keys.append(period.key)
        assert len(set(keys)) == len(keys) >= 2


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        (4, "cron must be a str, not int"),
        ("", "cron must have five fields"),
        ("0 4 * *", "cron must have five fields"),
        ("0 0 4 * * *", "cron must have five fields"),
        ("@reboot", "or be one of @yearly"),
        ("60 4 * * *", "invalid minute, '60': .* 0 to 59"),
        ("*/0 4 * * *", "invalid minute"),
        ("5/10 4 * * *", "invalid minute"),
        ("0,,5 4 * * *", "invalid minute"),
        ("\N{FULLWIDTH DIGIT ONE} 4 * * *", "invalid minute"),
        ("0 24 * * *", "invalid hour"),
        ("0 22-2 * * *", "invalid hour"),
        ("0 4 0 * *", "invalid day of the month"),
        ("0 4 L * *", "invalid day of the month"),
        ("0 4 ? * 1", "invalid day of the month"),
        ("0 4 * mon *", "invalid month"),
        ("0 4 * * 8", "invalid day of the week"),
        ("0 4 * * 1#2", "invalid day of the week"),
        ("0 4 30 2 *", "never matches"),
        ("0 4 31 4,6 *", "never matches"),
        ("0," * 200 + "0 4 * * *", "the limit is 256"),
    ],
)
def test_invalid_cron_expression_is_refused_with_the_name_of_its_field(expression, message):
    with pytest.raises(InvalidArgument, match=message):
        checked_cron(expression, "UTC")


@pytest.mark.parametrize("value", ["", "UTC", LONDON, f":{LONDON}", "EST5EDT,M3.2.0,M11.1.0", "<+0530>-5:30", "LOC-3"])
def test_zone_names_and_rules_in_tz_are_known(value, monkeypatch):
    monkeypatch.setenv("TZ", value)
    assert unknown_system_zone() == ""


@pytest.mark.parametrize("value", ["Europe/Lundon", "Europe", "BST", ":/no/such/file", f'"{LONDON}"'])
def test_other_values_of_tz_are_unknown(value, monkeypatch):
    monkeypatch.setenv("TZ", value)
    assert unknown_system_zone() == value
