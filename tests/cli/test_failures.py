"""Tests how `lockd explain` and the Python client show the latest failure of a scheduled job."""

import json
import shlex

import pytest
from structlog.testing import capture_logs

from lockd_client import CallFailed, LockdClient, PermissionDenied, Unsupported
from lockd_client._rpc import runs
from tests.cli.command import run

TRACEBACK = 'Traceback (most recent call last):\n  File "C:\\report.py", line 3\n\tOSError: disk full\n'


@pytest.fixture(autouse=True)
def no_node_logs():
    with capture_logs():
        yield


@pytest.fixture
def cli(lockd_server):
    return lambda line: run(lockd_server.endpoint, *shlex.split(line))


@pytest.fixture
def lock(lockd_client):
    """Holds the first attempt at a job's run."""
    lock = lockd_client.run_lock("job", cron="@yearly", owner="ann@web1")
    assert lock.acquire()
    yield lock
    if lock.owned:
        lock.release()


@pytest.fixture
def keep(lockd_client, lock):
    key = lock.key
    return lambda text: lockd_client._transport.run(runs.keep_output("job", key, 1, "web1.example.org", text))


def test_explain_and_the_client_show_the_output_with_its_run_and_host(cli, lockd_client, lock, keep):
    key = lock.key
    lockd_client.record_failure(lock.token, "exit_code", 3)
    lock.release()
    assert keep(TRACEBACK)
    shown = cli("explain job").stdout.partition("Its latest failure:\n")[2].splitlines()
    assert shown[0].startswith(f"  {key}: attempt 1 by ann@web1 failed at")
    assert shown[0].endswith("(exit code 3)")
    assert shown[1] == "The end of its output, from the host web1.example.org:"
    assert shown[2:] == [f"  {line}" for line in TRACEBACK.splitlines()]
    kept = lockd_client.kept_output("job")
    assert (kept.key, kept.attempt, kept.host, kept.text) == (key, 1, "web1.example.org", TRACEBACK)
    assert json.loads(cli("explain job -o json").stdout)["output"]["text"] == TRACEBACK


def test_output_cannot_control_the_terminal(cli, lock, keep):
    lock.release()
    keep("\x1b[2Jgone\r\n50%\r100%\x00\x9b\u202e\n")
    assert cli("explain job").stdout.splitlines()[-2:] == [r"  \x1b[2Jgone", r"  50%\r100%\x00\x9b\u202e"]


def test_explain_says_that_a_failure_printed_nothing(cli, lock, keep):
    lock.release()
    keep("")
    assert "It printed nothing on the host web1.example.org." in cli("explain job").stdout


def test_explain_shows_the_output_of_an_attempt_whose_lease_has_yet_to_expire(cli, keep):
    keep("killed")
    assert "attempt 1, whose lock is still held\nThe end of its output" in cli("explain job").stdout


def test_explain_says_that_the_job_has_succeeded_since(cli, lockd_client, lock, keep):
    lock.release()
    keep(TRACEBACK)
    lockd_client.run_once("job", cron="@yearly")(lambda: None)()
    assert "It has succeeded since its latest failure:" in cli("explain job").stdout


def test_without_output_explain_names_the_host_and_the_option(cli, lockd_client, lock):
    assert "failure" not in cli("explain job").stdout
    lock.release()
    assert lockd_client.kept_output("job") is None
    last = cli("explain job").stdout.splitlines()[-1]
    assert last.startswith("Its output is on the host of ann@web1.")
    assert "--keep-output" in last


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (PermissionDenied(), "requires a token that may take this lock"),
        (Unsupported(), "machine version 15"),
        (CallFailed(reason="UNIMPLEMENTED"), "machine version 15"),
    ],
    ids=["read token", "held version", "older node"],
)
def test_explain_names_the_host_and_says_why_it_cannot_read_the_output(cli, lock, monkeypatch, error, expected):
    def refuse(_self, _name):
        raise error

    monkeypatch.setattr(LockdClient, "kept_output", refuse)
    lock.release()
    result = cli("explain job")
    assert result.exit_code == 0
    assert "Its output is on the host of ann@web1." in result.stdout
    assert expected in result.stdout
