"""Tests the tables of `lockd runs jobs`, with and without --since, against a real node."""

import json
import re
import shlex
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from lockd.cli.output import terminal
from lockd.server.services import runs
from lockd_client import LockdClient, clock
from tests.cli.command import run

HOUR = 3600


@pytest.fixture(autouse=True)
def no_node_logs():
    with capture_logs():
        yield


@pytest.fixture
def cli(lockd_server):
    return lambda line: run(lockd_server.endpoint, *shlex.split(line))


@pytest.fixture
def attempt(lockd_server, lockd_client):
    """Provides a function that runs an hourly job for some seconds. Without a result, the job goes on."""
    running = []

    def attempt(name, owner="ann@web1:7", *, succeeds=None, takes=0):
        lock = lockd_client.run_lock(name, cron="@hourly", timezone="UTC", owner=owner, ttl=2 * HOUR)
        assert lock.acquire()
        lockd_server.advance(takes)
        if succeeds is None:
            running.append(lock)
            return
        lock.release(succeeded=succeeds)

    lockd_server.advance(HOUR + 5 - clock.unix_time() % HOUR)
    yield attempt
    for lock in running:
        lock.release()


def row(table, name):
    return re.split(r"  +", next(line for line in table.splitlines() if line.startswith(f"{name} ")))


def test_failed_job_names_the_host_that_failed_even_while_another_runs_it_again(cli, attempt, lockd_server):
    attempt("job", "good-host", succeeds=True)
    lockd_server.advance(HOUR)
    attempt("job", "bad-host", succeeds=False)
    assert row(cli("runs jobs").stdout, "job")[-1] == "bad-host"
    attempt("job", "third-host")
    assert row(cli("runs jobs").stdout, "job")[-1] == "bad-host"
    assert "job (failed, running; last failure by bad-host)" in cli("doctor").stdout


def test_running_job_names_the_host_that_runs_it(cli, attempt, lockd_server):
    attempt("job", "earlier-host", succeeds=True)
    lockd_server.advance(HOUR)
    attempt("job", "busy-host")
    assert row(cli("runs jobs").stdout, "job")[-1] == "busy-host"


def test_failed_jobs_are_listed_without_a_call_for_each(cli, attempt):
    attempt("job", succeeds=False)
    with patch.object(LockdClient, "run_record", side_effect=AssertionError):
        assert row(cli("runs jobs").stdout, "job")[2] == "failed"


@pytest.fixture
def night(attempt, lockd_server, lockd_client):
    """Plays five hours of cron/backup, and then the first runs of two other jobs."""
    attempt("cron/backup", succeeds=True, takes=70)
    lockd_server.advance(2 * HOUR)
    attempt("cron/backup", succeeds=False, takes=200)
    lockd_client.pause_job("cron/backup", 2 * HOUR, reason="repairs")
    lockd_server.advance(2 * HOUR + 60)
    attempt("cron/mail", succeeds=True, takes=12)
    attempt("cron/sync", succeeds=True, takes=12)


@pytest.mark.usefixtures("night")
def test_since_shows_the_counts_and_durations_and_gives_each_note_once(cli):
    table = cli("runs jobs --since 12h").stdout
    assert row(table, "NAME")[3:] == ["OK", "FAILED", "SKIPPED", "MISSED", "TOOK", "USUAL", "SINCE", "NOTE"]
    assert row(table, "cron/backup")[3:9] == ["1", "1", "2", "1", "3m20s", "1m10s"]
    assert row(table, "cron/mail")[-1] == "[1]"
    _, notes = table.split("\n\n")
    assert re.fullmatch(r"\[1\] Counted since a time between .*\. The job was not known earlier\.\n", notes)


@pytest.mark.usefixtures("night")
def test_counts_that_cover_the_whole_time_have_no_note(cli):
    table = cli("runs jobs cron/backup --since 150m").stdout
    assert row(table, "cron/backup")[3:] == ["0", "1", "2", "0", "3m20s", "1m10s"]
    assert len(table.splitlines()) == 2


@pytest.mark.usefixtures("night")
def test_both_tables_fit_80_columns_and_keep_the_host_of_a_failure(cli):
    with patch.object(terminal, "width", lambda *_: 80):
        states, counts = cli("runs jobs").stdout, cli("runs jobs --since 12h").stdout
    assert max(map(len, (states + counts).splitlines())) <= 80
    assert row(states, "cron/backup")[-1] == "ann@web1:7"
    assert row(counts, "cron/backup")[-7:] == ["1", "1", "2", "1", "3m20s", "1m10s", "[1]"]


@pytest.mark.usefixtures("night")
def test_json_has_the_counts_only_with_since(cli):
    (job,) = json.loads(cli("runs jobs cron/backup --since 150m -o json").stdout)["jobs"]
    counts = job.pop("counts")
    assert counts.pop("since") == pytest.approx(clock.unix_time() - 150 * 60, abs=1)
    expected = {"succeeded": 0, "failed": 1, "skipped": 2, "missed": 0, "running": 0}
    assert counts == expected | {"may_have_missed_more": False, "note": ""}
    assert job.keys() == json.loads(cli("runs jobs cron/backup -o json").stdout)["jobs"][0].keys()


def test_since_is_refused_if_an_older_node_ignores_it(cli, attempt):
    attempt("job", succeeds=True)
    with patch.object(runs, "_job_list_with_records", lambda *page, **_: runs.list_jobs_response(*page)):
        result = cli("runs jobs --since 12h")
    assert result.exit_code == 69
    assert "--since requires nodes of release 0.22 or later" in result.stderr


@pytest.mark.parametrize("since", ["0", "yesterday", "4000d"])
def test_since_must_be_a_duration_above_0(since):
    result = run(None, "runs", "jobs", "--since", since)
    assert result.exit_code == 64
    assert "--since" in result.stderr
