"""Tests scheduled jobs whose time zone has changed, or whose hosts disagree about it."""

from datetime import datetime, timedelta, timezone

import pytest

from lockd_client import AlreadyDone
from lockd_client._holds import periodic_hold
from lockd_client._schedules import run_spec

START = datetime.fromisoformat("2024-01-01T12:00+00:00").timestamp()


@pytest.fixture
def run_at(lockd_client, monkeypatch):
    def run_at(hours: float, offset: float, cron: str = "0 * * * *") -> str:
        """Runs the job so many hours after the start, in a zone with this offset. Returns its key unless skipped."""
        for module in (periodic_hold, run_spec):
            monkeypatch.setattr(module, "unix_time", lambda: START + 3600 * hours)
        try:
            with lockd_client.run_lock("a", cron=cron, timezone=timezone(timedelta(hours=offset), "Host")) as lock:
                return str(lock.key)
        except AlreadyDone:
            return ""

    return run_at


def test_job_that_has_moved_west_runs_once_at_each_time(run_at, caplog):
    assert [run_at(hour, 0) for hour in (0, 1)] == ["2024-01-01T12:00", "2024-01-01T13:00"]
    assert [run_at(hour, -2) for hour in (2, 2, 3, 4)] == [
        "2024-01-01T12:00/14:00Z",
        "",
        "2024-01-01T13:00/15:00Z",
        "2024-01-01T14:00",
    ]
    assert "in another time zone" in caplog.text


@pytest.mark.parametrize("offsets", [(0, -2), (-2, 0), (0, -1.5)])
def test_hosts_in_two_zones_run_a_frequent_job_once_and_warn(run_at, caplog, offsets):
    keys = [run_at(hour + offset % 1, offset) for hour in range(5) for offset in offsets]
    assert len(list(filter(None, keys))) == 5
    assert "in another time zone" in caplog.text


def test_hosts_in_two_zones_share_a_daily_run_and_warn(run_at, caplog):
    assert [run_at(hour, offset, "0 12 * * *") for hour, offset in ((0, 0), (5, -5))] == ["2024-01-01T12:00", ""]
    assert "in another time zone" in caplog.text


def test_daily_job_that_has_moved_east_runs_on_the_next_day(run_at):
    assert run_at(0, 0, "0 12 * * *")
    assert run_at(11, 13, "0 12 * * *") == "2024-01-02T12:00"


def test_host_whose_clock_is_behind_is_not_taken_for_one_in_another_zone(run_at, caplog):
    assert [bool(run_at(hour, 0)) for hour in (0, 2, 1, 0)] == [True, True, True, False]
    assert "time zone" not in caplog.text
