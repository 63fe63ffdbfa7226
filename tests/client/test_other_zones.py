"""Tests scheduled jobs whose time zone has changed, or whose hosts disagree about it."""

from datetime import datetime, timedelta, timezone

import pytest

from lockd_client import AlreadyDone, AttemptsExhausted
from lockd_client._arguments import replaced
from lockd_client._holds import periodic_hold
from lockd_client._schedules import run_spec

START = datetime.fromisoformat("2024-01-01T12:00+00:00").timestamp()


@pytest.fixture
def lock_at(lockd_client, monkeypatch):
    def lock_at(hours: float, offset: float, cron: str = "0 * * * *", *, overlap: bool = False, **options):
        """Sets the clock to so many hours after the start, and returns the job's lock in a zone with this offset."""
        for module in (periodic_hold, run_spec):
            monkeypatch.setattr(module, "unix_time", lambda: START + 3600 * hours)
        zone = timezone(timedelta(hours=offset), "Host")
        lock = lockd_client.run_lock("a", cron=cron, timezone=zone, independent=True, **options)
        spec = lock._holding.spec
        lock._replace_spec(replaced(spec, run=replaced(spec.run, overlaps=overlap)))
        return lock

    return lock_at


@pytest.fixture
def run_at(lock_at):
    def run_at(*when) -> str:
        """Runs the job with the arguments of `lock_at`, and returns its key unless it is skipped."""
        try:
            with lock_at(*when) as lock:
                return str(lock.key)
        except AlreadyDone:
            return ""

    return run_at


@pytest.mark.slow
def test_job_that_has_moved_west_runs_once_at_each_time(run_at, caplog):
    assert [run_at(hour, 0) for hour in (0, 1)] == ["2024-01-01T12:00", "2024-01-01T13:00"]
    assert [run_at(hour, -2) for hour in (2, 2, 3, 4)] == [
        "2024-01-01T12:00/14:00Z",
        "",
        "2024-01-01T13:00/15:00Z",
        "2024-01-01T14:00",
    ]
    assert "in another time zone" in caplog.text


@pytest.mark.slow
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


@pytest.mark.slow
def test_host_whose_clock_is_behind_is_not_taken_for_one_in_another_zone(run_at, caplog):
    assert [bool(run_at(hour, 0)) for hour in (0, 2, 1, 0)] == [True, True, True, False]
    assert "time zone" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("offset", "hours"), [(-5, range(6, 11)), (6, range(15, 24))], ids=["west", "east"])
def test_job_with_a_gap_in_its_schedule_runs_at_each_time_after_a_change_of_zone(run_at, offset, hours):
    assert all(run_at(hour, 0, "0 9-17 * * *") for hour in range(6))
    assert [hour for hour in hours if not run_at(hour, offset, "0 9-17 * * *")] == []
    assert not run_at(hours[-1], offset, "0 9-17 * * *")


def test_final_failure_is_not_repeated_in_another_zone(lock_at, lockd_client):
    first = lock_at(0, 0)
    first.acquire()
    lockd_client.record_failure(first.token, "exit_code", 1, final=True)
    first.release()
    with pytest.raises(AttemptsExhausted):
        lock_at(0, -2).acquire()


def test_limit_on_attempts_counts_those_in_another_zone(lock_at):
    for offset in (0, -2):
        lock = lock_at(0, offset, attempts=2)
        lock.acquire()
        lock.release()
    with pytest.raises(AttemptsExhausted):
        lock_at(0, 0, attempts=2).acquire()


@pytest.mark.slow
def test_overlapping_job_skips_only_the_time_that_is_running_in_another_zone(lock_at):
    with lock_at(0, -2, overlap=True):
        with pytest.raises(AttemptsExhausted):
            lock_at(0, 0, overlap=True).acquire()
        with lock_at(1, 0, overlap=True) as later:
            assert later.key == "2024-01-01T13:00"


def test_second_attempt_is_skipped_after_a_success_in_another_zone(lock_at, run_at):
    first = lock_at(0, 0)
    first.acquire()
    first.release()
    assert [run_at(0, -2), run_at(0, 0)] == ["2024-01-01T10:00", ""]
