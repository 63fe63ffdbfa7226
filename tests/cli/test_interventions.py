"""Tests `lockd runs cancel`, `pause` and `resume` against a real node, and the commands that show or suggest them."""

import json
import re
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from lockd_client import AttemptsExhausted, InvalidArgument, LockLost
from lockd_client._rpc import methods
from lockd_client._rpc.calls import Call
from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import run
from tests.support.eventually import TIMEOUT_S, eventually

RUN = "lockd run job --cron @yearly"


@pytest.fixture(autouse=True)
def no_node_logs():
    with capture_logs():
        yield


@pytest.fixture
def cli(lockd_server):
    return lambda line: run(lockd_server.endpoint, *shlex.split(line))


@pytest.fixture
def failed_job(lockd_client):
    lock = lockd_client.run_lock("job", cron="@yearly")
    assert lock.acquire()
    lock.release()


def test_cancel_waits_for_the_holder_and_later_callers_learn_who_cancelled_and_why(cli, lockd_client):
    lock = lockd_client.run_lock("index", "v1", ttl=600)
    assert lock.acquire()
    assert "lockd runs cancel" in cli("explain index").stdout
    with ThreadPoolExecutor(1) as pool:
        cancelling = pool.submit(cli, "runs cancel index --reason 'wrong input' --yes -o json")
        assert lock.lost.wait(TIMEOUT_S)
        with pytest.raises(LockLost):
            lock.release()
        answer = json.loads(cancelling.result().stdout)
    assert (answer["cancelled"], answer["confirmed"], answer["run"]["key"]) == (True, True, "v1")
    with pytest.raises(AttemptsExhausted, match=r"'v1' was cancelled at .* by \S+@\S+: wrong input"):
        lockd_client.run_once("index", key="v1", retry=False)(lambda: pytest.fail("it ran"))()
    assert "cancelled by " in cli("history index").stdout
    assert cli("runs forget index v1").exit_code == 0
    assert re.search(r"cancellation undone by \S+@", cli("history index").stdout)
    assert lockd_client.run_once("index", key="v1")(lambda: "ran")() == "ran"


def test_break_says_that_a_run_starts_again_and_its_advice_cancels_it(cli, lockd_server, lockd_client):
    lockd_client.run_lock("index", "v 1", ttl=600).__enter__()
    said = cli(f"break index --token {lockd_server.holders('index')[0].token} --reason stuck").stderr.splitlines()
    advice = said[said.index("Another host will start this run again. To end it for good:") + 1]
    cancelled = run(lockd_server.endpoint, *shlex.split(advice)[1:], "--yes", "--now")
    assert "did not confirm that it has stopped" in cancelled.stderr
    assert lockd_client.run_record("index", "v 1").cancelled


@pytest.mark.parametrize(
    ("line", "code", "expected"),
    [
        ("runs cancel done --reason x --yes", 1, "is done, so there is nothing to cancel"),
        ("runs cancel job typo --reason x --yes", 1, "job has no run with the key typo"),
        ("runs cancel job --yes", 64, "requires --reason"),
        ("runs cancel job --reason x", 64, "pass --yes"),
        ("runs pause job --reason x", 64, "--for"),
        ("runs pause job --for 0 --reason x", 64, "--for must be longer than 0"),
        ("runs pause done --for 1h --reason x", 1, "done is not a scheduled job"),
        ("runs resume job", 1, "job is not a paused job"),
    ],
)
@pytest.mark.usefixtures("failed_job")
def test_mistaken_intervention_says_why_and_changes_nothing(cli, lockd_client, line, code, expected):
    lockd_client.run_once("done", key="v1")(lambda: None)()
    refused = cli(line)
    assert refused.exit_code == code
    assert expected in refused.stderr
    assert not any(record.is_final for record in lockd_client.runs())
    assert not any(job.paused for job in lockd_client.periodic_jobs())


def test_cancel_needs_a_key_if_runs_overlap(lockd_client):
    for key in "ab":
        request = pb.LockRequest(name="job", mode=pb.ONCE, key=key, overlap=True)
        lockd_client._transport.ask(Call(methods.LOCK, request))
    with pytest.raises(InvalidArgument, match="name the key of one: a, b"):
        lockd_client.cancel_run("job", reason="it hangs")


@pytest.mark.slow
@pytest.mark.usefixtures("failed_job")
def test_paused_job_is_shown_and_not_run_and_quiet_hosts_print_nothing(sh, cli):
    assert cli("runs pause job --for 2h --reason repairs").exit_code == 0
    for line in "runs jobs", "explain job":
        assert "paused until " in cli(line).stdout
    assert sh.run(f"{RUN} --quiet -- echo ran") == (1, "", "")
    code, stdout, stderr = sh.run(f"{RUN} -- echo ran")
    assert (code, stdout) == (1, "")
    assert ": repairs, after attempt 1 by " in stderr
    assert "\nTo try again, resume the job and forget the record: lockd runs forget" in stderr
    forgetting = cli("runs forget job --job")
    assert forgetting.exit_code == 1
    assert "Resume it first:\nlockd runs resume job" in forgetting.stderr
    resuming = cli("runs resume job")
    assert resuming.exit_code == 0
    assert "job is resumed" in resuming.stderr
    history = cli("history job").stdout
    assert "paused for 2h00m by " in history
    assert "resumed by " in history
    assert sh.run(f"{stderr.rpartition('record: ')[2].strip()} && {RUN} -- echo ran")[:2] == (0, "ran\n")


def test_paused_job_is_not_said_to_be_due_at_a_time_that_it_skips(cli, lockd_server, lockd_client):
    lockd_client.run_once("job", every=3600)(lambda: None)()
    lockd_client.pause_job("job", 86_400, reason="repairs")
    assert " after the pause " in cli("runs jobs").stdout
    lockd_server.advance(7200)
    lockd_client.resume_job("job")
    assert re.search(r" by \d{4}-", cli("runs jobs").stdout)


def request(lockd_client, key, **fields):
    """Asks for a run of a daily job, and returns the response."""
    message = pb.LockRequest(name="job", mode=pb.ONCE, key=key, schedule="@daily", due_in_ms=86_400_000, **fields)
    return lockd_client._transport.ask(Call(methods.LOCK, message))


def test_cancel_warns_of_a_waiting_run_and_its_advice_keeps_that_from_starting(cli, lockd_server, lockd_client):
    request(lockd_client, "monday")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(request, lockd_client, "tuesday", wait_ms=-1)
        eventually(lambda: lockd_client.get("job").waiters_count)
        said = cli("runs cancel job --reason hangs").stderr.splitlines()
        advice = said[said.index("To prevent that, pause the job first:") + 1]
        assert run(lockd_server.endpoint, *shlex.split(advice)[1:]).exit_code == 0
    assert "Run tuesday is waiting, and starts when this one has stopped." in said
    assert waiting.result().run.state == pb.RUN_SKIPPED


def test_pause_names_an_overlapping_run_that_goes_on_after_a_later_one_was_cancelled(cli, lockd_client):
    for key in "monday", "tuesday":
        request(lockd_client, key, overlap=True)
    lockd_client.cancel_run("job", "tuesday", reason="hangs")
    said = cli("runs pause job --for 1h --reason repairs").stderr
    assert "Its run monday goes on. To stop it:\nlockd runs cancel " in said
    assert "tuesday" not in said


@pytest.mark.usefixtures("failed_job")
def test_cancel_says_who_was_first_and_how_each_scheduler_runs_the_job_again(cli, lockd_client):
    lockd_client.cancel_run("job", reason="wrong input", owner="bo")
    said = cli("runs cancel job --reason hangs --yes").stderr
    assert re.search(r"had already been cancelled at .* by bo: wrong input", said)
    assert re.search(r"under lockd cron:\nlockd cron .*CRONTAB --run job\n.*\nlockd runs forget ", said)


def test_failed_run_is_listed_as_failed_after_a_pause_has_skipped_its_retry(cli, lockd_client):
    lockd_client.unlock(request(lockd_client, "monday").token)
    lockd_client.pause_job("job", 3600, reason="repairs")
    for key in "monday", "tuesday":
        request(lockd_client, key)
    listed = cli("runs list").stdout
    assert re.search(r"tuesday +skipped +paused until", listed)
    assert re.search(r"monday +failed +failed; retry skipped, paused until", listed)
    assert " paused, failed " in cli("runs jobs").stdout


def test_report_says_that_it_leaves_out_a_standby_host(cli, lockd_client):
    request(lockd_client, "monday")
    assert "leaves out" not in cli("report").stdout
    with ThreadPoolExecutor(1) as pool:
        pool.submit(request, lockd_client, "monday", wait_ms=-1)
        eventually(lambda: lockd_client.get("job").waiters_count)
        report = cli("report").stdout
        lockd_client.cancel_run("job", reason="the test is over")
    assert "This leaves out 1 wait of hosts that only stood by" in report


def test_job_that_has_not_run_is_listed_so_and_needs_attention_only_once_it_is_overdue(cli, lockd_server, lockd_client):
    job = pb.JobDeclaration(name="job", schedule="@hourly", due_in_ms=60_000, due_unix_ms=2**41, gap_ms=3_600_000)
    lockd_client._transport.ask(Call(methods.DECLARE_JOBS, pb.DeclareJobsRequest(jobs=[job])))
    assert re.search(r"job +@hourly +not yet run +0 +never", cli("runs jobs").stdout)
    assert "Its job has not run yet." in cli("explain job").stdout
    assert "need attention" not in cli("doctor").stdout
    lockd_server.advance(3600)
    assert "need attention: job (overdue, not yet run)" in cli("doctor").stdout


@pytest.mark.slow
@pytest.mark.usefixtures("failed_job")
def test_advice_for_a_paused_period_only_resumes_the_job(sh, lockd_client):
    lockd_client.pause_job("job", 3_600, reason="repairs")
    line = "lockd run job --every 1h -- echo ran"
    stderr = sh.run(line)[2]
    assert "\nTo try again, wait until the pause is over, or resume the job: lockd runs resume job" in stderr
    assert sh.run(f"{stderr.rpartition('job: ')[2].strip()} && {line}")[:2] == (0, "ran\n")
