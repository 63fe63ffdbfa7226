"""Tests `lockd run` with `--once`, `--every` and `--cron`, and `lockd runs`, against an in-process node."""

import json
import re
import shlex
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, cast

import pytest

from lockd_client import clock
from tests.cli.command import Process, Started, run
from tests.cli.completing import answered
from tests.cli.stacks import MAIN
from tests.support.cluster import Cluster

pytestmark = pytest.mark.forked_lockd

SHOW = ("--", "sh", "-c", 'echo "$LOCKD_RUN_KEY $LOCKD_ATTEMPT"')
UNTIL_INPUT_ENDS = ("--", "sh", "-c", "echo; cat")


@pytest.fixture
def lockd(lockd_server):
    """Runs `lockd` in this process. A run that starts its command needs `sh`, since a fork beside a server can die."""
    return partial(run, lockd_server.endpoint)


@pytest.mark.slow
def test_run_once_skips_the_command_only_after_a_successful_attempt(lockd, sh):
    once = "lockd run index --once v1 --owner ann"
    assert sh.run(f"{once} -- sh -c 'exit 3'")[0] == 3
    done, skipped, quiet = (sh.run(f"{once} {option} {shlex.join(SHOW)}") for option in ("", "--no-wait", "--quiet"))
    assert (done, skipped[:2], quiet) == ((0, "v1 2\n", ""), (0, ""), (0, "", ""))
    assert skipped[2].startswith("lockd: index (key v1) is already done: attempt 2 by ann succeeded at 20")
    assert re.search(r"^index +v1 +succeeded +2 .* ann ", lockd("runs", "list").stdout, re.MULTILINE)
    assert "v1: attempt 2 by ann succeeded at" in lockd("explain", "index").stdout
    (record,) = json.loads(lockd("runs", "list", "ind", "--json").stdout)["runs"]
    assert json.loads(lockd("explain", "index", "-o", "json").stdout)["runs"] == [record]
    assert record["expires_in"] == pytest.approx(30 * 86_400, abs=1)


@pytest.mark.slow
def test_run_once_with_no_attempts_left_exits_1_and_suggests_a_reset_command(lockd, sh):
    once = ("run", "index", "--once=-v 1", "--attempts", "1", "--quiet", "-E", "0", "--")
    sh.run(f"lockd {shlex.join(once)} false")
    refused = lockd(*once, "true")
    assert refused.exit_code == 1
    assert "true was not run, because index (key -v 1) has no attempts left" in refused.stderr
    forget = shlex.split(refused.stderr.rpartition(": lockd ")[2])
    assert [lockd(*forget).exit_code for _ in range(2)] == [0, 1]
    assert sh.run(f"lockd {shlex.join(once)} true")[0] == 0


@pytest.mark.slow
def test_run_once_job_in_progress_is_not_treated_as_done_and_cannot_be_reset(lockd, lockd_server, lockd_client):
    with lockd_client.run_lock("index", "v1", owner="ann"):
        assert lockd("run", "index", "--once", "v1", "-n", "-E", "9", "--", "true").exit_code == 9
        refused = lockd("runs", "forget", "index", "v1")
        assert refused.exit_code == 1, refused.stderr
        assert "ann is running attempt 1" in refused.stderr
    assert answered(lockd_server.endpoint, "runs", "forget", "i") == ["index"]
    assert answered(lockd_server.endpoint, "runs", "forget", "index", "") == ["v1"]


@pytest.mark.slow
def test_info_and_explain_show_the_run_once_keys_of_holders_and_waiters(lockd, lockd_server, lockd_client):
    with ThreadPoolExecutor(1) as pool, lockd_client.run_lock("index", "v1", owner="ann"):
        pool.submit(lockd_client.run_once("index", key="v2", owner="bob")(lambda: None))
        lockd_server.until_waiting("index")
        info, explanation = (lockd(command, "index").stdout for command in ("info", "explain"))
    assert re.search(r"KEY +ATTEMPT.* v1 +1 +ann .* v2 +bob ", info, re.DOTALL)
    assert "key v1, attempt 1" in explanation
    assert "bob, exclusive, key v2, waiting" in explanation


@pytest.mark.slow
def test_periodic_job_is_next_due_when_its_next_period_starts(lockd, sh, lockd_client):
    assert sh.run("lockd run daily --every 1d --timezone Asia/Tokyo -- true")[0] == 0
    assert sh.run("lockd run hourly --every 1h -- true")[0] == 0
    _, daily, hourly = lockd("runs", "jobs").stdout.splitlines()
    (job,) = lockd_client.periodic_jobs("daily")
    assert f" by {time.strftime('%Y-%m-%d %H:%M', time.localtime(job.due_at))} " in daily
    assert re.search(r"\d:\d\d +[-\d]+ \d\d:00 ", hourly)


@pytest.mark.slow
def test_failed_job_whose_run_was_forgotten_is_said_to_be_free_to_run_again(lockd, sh):
    assert sh.run("lockd run backup --every 1w -- false")[0] == 1
    assert "may run again" not in lockd("runs", "jobs").stdout
    assert lockd("runs", "forget", "--prefix", "backup").exit_code == 0
    assert "failed, may run again  exit code 1" in lockd("runs", "jobs").stdout


@pytest.mark.slow
def test_periodic_job_is_listed_until_it_is_retired(lockd, sh):
    assert sh.run("lockd run backup --every 1w --timezone Asia/Tokyo -- true")[0] == 0
    assert re.search(r"^backup +7d +succeeded +1 +20", lockd("runs", "jobs").stdout, re.MULTILINE)
    assert [lockd("runs", "forget", "backup", *job).exit_code for job in ([], ["--job"], ["--job"])] == [64, 0, 1]
    assert json.loads(lockd("runs", "jobs", "--json").stdout) == {"jobs": []}


@pytest.mark.parametrize(
    ("schedule", "key"), [("--every 1h", "2024-01-01T00:00Z/1h"), ("--cron @hourly --timezone UTC", "2024-01-01T00:00")]
)
@pytest.mark.slow
def test_quiet_scheduled_run_names_the_holder_and_exits_1_if_its_period_ends_during_the_wait(
    lockd, lockd_server, lockd_client, monkeypatch, schedule, key
):
    monkeypatch.setattr(clock, "_unix_offset", 1_704_070_680 - clock.now())
    with lockd_client.lock("job", ttl=600, owner="ann"), ThreadPoolExecutor(1) as pool:
        pool.submit(lockd_server.until_waiting, "job")
        pool.submit(lockd_server.advance, 121)
        result = lockd("run", "job", *schedule.split(), "--quiet", "--", "true")
    assert result.exit_code == 1
    assert f"the period {key} ended during the wait\njob is held by ann for 2m" in result.stderr


@pytest.mark.slow
def test_scheduled_run_obeys_an_explicit_timeout_if_the_cluster_is_down():
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        endpoint = f"127.0.0.1:{refusing.getsockname()[1]}"
        assert run(endpoint, "run", "job", "--cron", "@yearly", "--timeout", "0.1", "--", "true").exit_code == 69


@pytest.mark.slow
def test_quiet_scheduled_run_names_a_holder_that_has_blocked_a_whole_period(
    lockd, lockd_server, lockd_client, monkeypatch
):
    monkeypatch.setattr(clock, "_unix_offset", 1_704_067_210 - clock.now())
    job = ("run", "job", "--cron", "* * * * *", "--timezone", "UTC", "--no-wait", "--quiet", "--", "true")
    with lockd_client.lock("job", ttl=600, owner="ann"):
        lockd_server.advance(60)
        assert lockd(*job).stderr == ""
        lockd_server.advance(60)
        assert "the period 2024-01-01T00:01, which has ended\njob is held by ann for 2m" in lockd(*job).stderr


@pytest.mark.slow
def test_scheduled_run_warns_of_an_unknown_time_zone_even_if_quiet(sh):
    code, _, stderr = sh.run("TZ=Europe/Lundon lockd run job --cron @daily --quiet -- true")
    assert code == 0
    assert re.search(r"TZ is 'Europe/Lundon'.*: lockd runs forget job \S+T00:00$", stderr)


@pytest.mark.slow
def test_exhausted_run_once_quota_refuses_only_new_keys(lockd, sh):
    assert lockd("quota", "set", "--prefix", "ci/", "--runs", "1").exit_code == 0
    assert [sh.run(f"lockd run ci/a --once {key} -- true")[0] for key in "aba"] == [0, 69, 0]
    assert lockd("quota", "list").stdout.split() == ["PREFIX", "RUNS", "ci/", "1", "of", "1"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--at-least", "0.2"]])
def test_command_that_takes_over_a_run_once_lock_is_recorded_as_succeeded(lockd_server, lockd_client, options):
    with lockd_client.run_lock("index", "v1") as lock:
        ticket = lock.detach(60)
    with Process(lockd_server, "run", "--take-over", str(ticket), *options, *SHOW) as process:
        assert process.end() == (0, "v1 1\n", "")
    assert lockd_client.run_record("index", "v1").succeeded


@pytest.mark.slow
def test_run_once_reports_that_success_was_not_recorded_if_its_lock_was_broken(lockd_server, lockd_client):
    """The run misses the notice, as it does if the break coincides with the end of the command."""
    deaf = f"from lockd_client._engine import renewals; renewals.LeaseRenewer.handle_notices = lambda *_: None; {MAIN}"
    once = ("run", "index", "--once", "v1", "--ttl", "1h")
    with Started(lockd_server, sys.executable, "-c", deaf, *once, *UNTIL_INPUT_ENDS) as process:
        process.line()
        lockd_client.break_hold(lockd_client.holders("index")[0].token, reason="stuck", owner="bob", stop_within=0)
        code, _, stderr = process.end()
    assert code == 75
    assert "sh succeeded, but its success was not recorded, so it may run again: the lock index was" in stderr
    assert not lockd_client.run_record("index", "v1").succeeded


@pytest.mark.slow
def test_run_once_records_a_terminated_command_as_a_failed_attempt(lockd_server, lockd_client):
    with Process(lockd_server, "run", "index", "--once", "v1", "--", "sh", "-c", "echo; exec sleep 600") as process:
        process.line()
        process.popen.terminate()
        assert process.end()[0] == 143
    record = lockd_client.run_record("index", "v1")
    assert (record.succeeded, record.running) == (False, False)


@pytest.mark.slow
@pytest.mark.parametrize(("key", "code", "message"), [("v1", 0, "already done"), ("v2", 1, "would cause a deadlock")])
def test_run_once_inside_a_run_on_the_same_lock_reports_a_deadlock_unless_the_job_is_already_done(
    lockd_server, lockd_client, key, code, message
):
    with lockd_client.run_lock("index", "v1"):
        pass
    inner = (sys.executable, "-c", MAIN, "run", "index", "--once", key, *SHOW)
    # Without a place for the marker file, the inner run is an agent of its own.
    with Process(lockd_server, "run", "index", "--", *inner, env={"TMPDIR": "/nonexistent"}) as process:
        exit_code, stdout, stderr = process.end()
    assert exit_code == code, stderr
    assert stdout == ""
    assert message in stderr


@pytest.mark.parametrize(
    ("options", "code", "message"),
    [
        ("--once ''", 65, "the key of --once is empty; it must be 1 to 256 bytes"),
        ("--every 7h", 65, "--every must divide a day"),
        ("--every 0", 65, "--every must be more than 0"),
        ("--every 1d --timezone Mars", 65, "--timezone must be UTC or a name"),
        ("--every 1d --keep 1d", 65, "--keep is 1d; it must be at least two periods of 1d"),
        ("--cron '0 24 * * *'", 65, "--cron has an invalid hour, '24'"),
        ("--cron '0 4 30 2 *'", 65, "--cron is '0 4 30 2 *', which never matches"),
        ("--cron 0 4 1 1 1", 64, "put the cron expression in quotes"),
        ("--cron @daily --every 1d", 64, "--every and --cron cannot be combined"),
        ("--cron @daily --overdue-after 0", 65, "--overdue-after must be more than 0"),
        ("--once --quiet", 64, "--once requires a key, but is followed by the option --quiet"),
        ("--once a --attempts 0", 65, "--attempts must be from 1"),
        ("--once a --when-wanted TERM", 64, "--once and --when-wanted cannot be combined"),
        ("--every 1d --when-wanted TERM", 64, "--every and --when-wanted cannot be combined"),
        ("--once a --shared", 64, "--once and --shared cannot be combined"),
        ("--once a --slot-of b=2", 64, "--once and --slot-of cannot be combined"),
        ("--once a --take-over 1", 64, "--once and --take-over cannot be combined"),
        ("--once a --every 1d", 64, "--once and --every cannot be combined"),
        ("--every 1d --at-least 50", 64, "--every and --at-least cannot be combined"),
        ("--once a other", 64, "--once takes one NAME, not 2"),
        ("--once a --timezone UTC", 64, "--timezone requires --every"),
        ("--key v1", 65, "use --once KEY"),
        ("--attempts 2", 64, "--attempts requires --once, --every or --cron"),
    ],
)
def test_lockd_run_rejects_invalid_run_once_options_before_connecting(options, code, message):
    result = run(None, "run", "job", *shlex.split(options), "--", "true")
    assert result.exit_code == code
    assert message in result.stderr


@pytest.mark.slow
def test_runs_jobs_shows_the_schedule_the_state_and_the_next_run(lockd, sh):
    for name, command in ("fails", "false"), ("works", "true"):
        sh.run(f"lockd run {name} --cron '0 0 1 1 *' --timezone UTC -- {command}")
    table = lockd("runs", "jobs").stdout
    assert re.search(r"^fails +0 0 1 1 \* UTC +failed +exit code 1 +1 +never +20", table, re.MULTILINE)
    assert re.search(r"^works +0 0 1 1 \* UTC +succeeded +1 +20", table, re.MULTILINE)
    fails, works = json.loads(lockd("runs", "jobs", "--json").stdout)["jobs"]
    assert (fails["failed"], round(fails["overdue_at"] - fails["last_attempt"]["began"])) == (True, 43_200)
    assert (works["failed"], works["overdue_at"] - works["due_at"]) == (False, 43_200)


@pytest.mark.slow
def test_runs_forget_with_a_prefix_removes_its_records_and_reports_those_that_are_running(lockd, lockd_client):
    for name in "file/1", "file/2", "other":
        with lockd_client.run_lock(name, "k"):
            pass
    with lockd_client.run_lock("file/3", "k"):
        partly = lockd("runs", "forget", "--prefix", "file/")
    assert (partly.exit_code, partly.stderr.splitlines()[0]) == (1, "forgot 2 run records")
    assert "kept 1 run record of work that is running" in partly.stderr
    arguments = (["file/"], ["file/"], [""], ["other", "other"])
    assert [lockd("runs", "forget", "--prefix", *each).exit_code for each in arguments] == [0, 1, 64, 64]
    assert [record.name for record in lockd_client.runs()] == ["other"]


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--cron @yearly", "--every 1w", "--at-least 1m", "--once v1"])
def test_run_that_can_be_skipped_refuses_an_output_file_that_the_shell_empties(sh, lockd_client, options):
    code, _, stderr = sh.run(f"lockd run job {options} --quiet -- touch ran > dump")
    assert code == 64
    assert "Put the redirection under the lock" in stderr
    assert not (sh.folder / "ran").exists()
    assert len(list(lockd_client.runs())) == options.startswith(("--cron", "--every"))


@pytest.mark.slow
@pytest.mark.parametrize("stderr", ["2> errors", "2> /dev/null"])
def test_output_file_is_refused_wherever_stderr_goes(sh, stderr):
    assert sh.run(f"lockd run job --once v1 -- touch ran > dump {stderr}")[0] == 64
    assert not (sh.folder / "ran").exists()


@pytest.mark.slow
def test_scheduled_job_whose_output_file_is_refused_is_shown_as_failed_and_uses_no_attempt(lockd, sh):
    job = "lockd run job --cron @yearly --attempts 1 -- echo rows"
    assert sh.run(f"{job} > out 2> /dev/null")[0] == 64
    assert re.search(r"^job .* failed +redirection refused", lockd("runs", "jobs").stdout, re.MULTILINE)
    assert sh.run(f"{job} >> out; cat out") == (0, "rows\n", "")


@pytest.mark.slow
def test_refusal_of_an_output_file_says_how_to_restore_a_result_that_it_has_emptied(sh):
    locked = "lockd run job --once v1 -c 'echo rows > out'"
    assert "`lockd runs forget NAME KEY`" in sh.run(f"{locked}; lockd run job --once v1 -- echo rows > out")[2]
    assert sh.run(f"lockd runs forget job v1; {locked}; cat out")[:2] == (0, "rows\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "lockd run job --once v1 -c 'echo rows > out'",
        "{ lockd run job --once v1 -- echo rows 2>&1; } > out 2> errors",
        "lockd run job --once v1 -- echo rows >> out 2> errors",
        "echo old > out; lockd run job --once v1 -- echo rows 1<> out",
        "lockd run job --once v1 -- echo rows >> out",
        "lockd run job --once v1 -- echo rows > out 2>&1",
        "{ printf ro; lockd run job --once v1 -- echo ws; } > out",
        "{ rm temporary; lockd run job --once v1 -c 'echo rows > out'; } > temporary",
        "lockd run job --once v1 -c 'echo rows > out' > /dev/null",
        "lockd run job -- echo rows > out",
    ],
)
def test_run_accepts_a_redirection_that_is_locked_is_a_log_or_cannot_be_skipped(sh, line):
    assert sh.run(f"{line}; cat out") == (0, "rows\n", "")


@pytest.mark.slow
def test_quiet_run_fails_if_another_schedule_has_just_done_its_run(lockd, lockd_client, monkeypatch):
    monkeypatch.setattr(clock, "_unix_offset", 1_704_067_210 - clock.now())
    lockd_client.run_once("job", cron="@daily", timezone="UTC")(lambda: None)()
    result = lockd("run", "job", "--cron", "0 0 * * mon", "--timezone", "UTC", "--quiet", "--", "false")
    assert result.exit_code == 65
    assert re.search("'0 0 . . mon UTC' is skipped.*'@daily UTC'.*a name of its own", result.stderr)


@pytest.mark.slow
def test_scheduled_run_holds_its_lock_for_a_quarter_of_its_period_by_default(sh):
    holders = sh.run("lockd run job --every 10m --grace 1m -- lockd info job -o json")[1]
    assert re.search(r'"ttl": 150\b', holders)


@pytest.mark.slow
def test_doctor_counts_failed_and_overdue_jobs_but_exits_with_0(lockd, lockd_server, lockd_client, monkeypatch):
    monkeypatch.setattr("lockd.diagnosis.findings.diagnose", lambda *_: ())  # A busy machine may have a slow disk.
    lockd_client.run_once("late", every=60)(lambda: None)()
    lockd_client.run_once("well", cron="@yearly")(lambda: None)()
    with pytest.raises(ZeroDivisionError):
        lockd_client.run_once("bad", cron="@yearly")(lambda: 1 / 0)()
    lockd_server.advance(100)
    result = lockd("doctor")
    jobs = r"bad \(failed; last failure by \S+\), late \(overdue\)"
    assert re.search(f"Scheduled jobs need attention: {jobs}; see `lockd runs jobs`", result.stdout)
    assert result.stdout.splitlines()[-1] == "2 failed or overdue jobs found"
    assert result.exit_code == 0
    report = json.loads(lockd("doctor", "--json").stdout)
    assert [job["name"] for job in report["jobs"]] == ["bad", "late"]
    assert report["ok"]


def test_break_without_a_token_first_says_that_the_lock_is_not_held(lockd):
    assert lockd("break", "free").stderr == "lockd: free is not held, so there is nothing to break\n"


@pytest.mark.parametrize("command", ["run a --wait 15m -- true", "lock a --wait forever"])
@pytest.mark.slow
def test_explicit_wait_outlasts_an_outage_that_began_before_the_command(tmp_path, command):
    options = f"main.commands[{command.split()[0]!r}].params"
    impatient = (
        f"from lockd.cli import main; next(each for each in {options} if each.name == 'timeout').default = 0.5; {MAIN}"
    )
    arguments = (sys.executable, "-c", impatient, *command.split())
    with Cluster(tmp_path, 1) as cluster, Started(cast(Any, cluster.nodes[1]), *arguments) as process:
        assert process.popen.stderr is not None
        assert "the cluster is not responding" in process.popen.stderr.readline()
        cluster.start()
        assert process.end()[0] == 0


@pytest.mark.slow
def test_run_without_retries_is_not_repeated_after_its_failure(sh):
    line = "lockd run a --once v1 --no-retry -c 'echo ran; exit 3'"
    code, stdout, stderr = sh.run(f"{line}; {line}")
    assert (code, stdout) == (1, "ran\n")
    assert "has had its turn" in stderr
    assert "(exit code 3)" in stderr


@pytest.mark.parametrize(("schedule", "program"), [("--every=1d", "no-such-command"), ("--cron=@daily", "/")])
def test_scheduled_job_that_cannot_start_is_shown_as_failed_and_keeps_its_attempt(lockd, sh, schedule, program):
    job = ("run", "cron/sync", schedule, "--no-retry", "--attempts=1")
    missing = lockd(*job, "--", program)
    assert missing.exit_code == 127
    assert missing.stderr == f"lockd: {program}: not found or not executable\n"
    assert re.search(r"^cron/sync .* failed +command missing", lockd("runs", "jobs").stdout, re.MULTILINE)

    assert sh.run(f"lockd {shlex.join(job)} -- sh -c 'echo $LOCKD_ATTEMPT'")[:2] == (0, "1\n")
    assert lockd(*job, "--", program).exit_code == 127
    assert " succeeded " in lockd("runs", "jobs").stdout


def test_missing_command_of_a_scheduled_job_is_reported_even_if_the_cluster_is_down():
    missing = run(None, "run", "cron/sync", "--every=1d", "--timeout=0.05", "--", "no-such-command")
    assert missing.exit_code == 127
    assert "the failure was not recorded" in missing.stderr
    assert "no-such-command: not found" in missing.stderr
