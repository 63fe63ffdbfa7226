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
from tests.support.eventually import TIMEOUT_S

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
    assert ": repairs\nTo try again, resume the job and forget the record: lockd runs forget" in stderr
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
