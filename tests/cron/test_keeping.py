"""Tests that `--keep-output` stores the end of a failure's output, without its secrets or any effect on the run."""

import asyncio
import os
import signal
import socket
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from lockd.cron import keeping
from lockd.cron.keeping import Failure, OutputKeeper, in_line, safe_text
from lockd.machine.constants import OUTPUT_BYTES_MAX
from lockd.machine.versions import OUTPUTS
from lockd.output_tails import COLLECTED_MAX
from lockd.run.outcome import TIMED_OUT
from tests.cron.hosts import KEY, UNTIL_GO, Hosts
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually

slow = pytest.mark.slow
SECRETS = {"Z" * 12}
LINES = [b"from mysql://ada:ZZZZZZ@db/shop\n", b"token ZZZZZZZZZZZZ\n", b"dump --password='ZZ ZZ' shop\n"]
"""Only secrets contain Z."""
MESSAGE = b"lockd: 2024-01-01 04:00:01: sh was stopped at its time limit of 1s\n"


def kept(client, name="a"):
    return eventually(lambda: client.kept_output(name))


# ---- the text


@pytest.mark.parametrize("line", LINES)
def test_secret_that_the_last_4_kib_begin_in_does_not_show(line):
    for cut in range(len(line)):
        text = safe_text(line + b"." * (OUTPUT_BYTES_MAX - cut), 1, SECRETS)
        assert "Z" not in text
        assert len(text) == OUTPUT_BYTES_MAX or "***" in text


@pytest.mark.parametrize(("status", "end"), [(1, b"."), (TIMED_OUT, MESSAGE)])
def test_secret_that_the_collected_bytes_begin_in_does_not_show_although_masking_shortens_the_rest(status, end):
    secret = "Z" * 5000
    output = (f"{secret} ".encode() * 20 + end)[-COLLECTED_MAX:]
    assert "Z" not in safe_text(output, status, {secret})


@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize(("status", "end"), [(-signal.SIGKILL, b""), (TIMED_OUT, MESSAGE), (os.EX_TEMPFAIL, MESSAGE)])
def test_secret_that_a_stopped_job_has_half_written_does_not_show(line, status, end):
    for cut in range(len(line)):
        text = safe_text(b"begins\n" + line[:cut] + end, status, SECRETS)
        assert "Z" not in text
        assert text.startswith("begins\n")
        assert text.endswith(f"\n{end.decode()}") or not end


@pytest.mark.parametrize(
    "text", ["", "error: disk full", "a\0b \x1b[2J <b>é</b>\r\n", "RuntimeError: lockd: no\n", "é" * 2048]
)
def test_text_without_secrets_is_kept_as_it_is(text):
    assert safe_text(text.encode(), 1, SECRETS) == text


@pytest.mark.parametrize(
    ("output", "end"), [(b"\xff" * 5000, "\ufffd"), ("€".encode() * 5000, "€"), (b"pwd=a\n" * 682, "pwd=***\n")]
)
def test_text_fits_the_limit_even_if_decoding_or_masking_lengthens_it(output, end):
    text = safe_text(output, 1, SECRETS)
    assert OUTPUT_BYTES_MAX - 3 <= len(text.encode()) <= OUTPUT_BYTES_MAX
    assert text.endswith(end)


# ---- sending


async def test_exiting_scheduler_gives_up_on_a_cluster_that_does_not_answer_and_says_so_once(monkeypatch):
    @asynccontextmanager
    async def silent():
        await asyncio.Event().wait()
        yield

    monkeypatch.setattr(keeping, "FINISH_S", 0)
    log = Mock()
    keeper = OutputKeeper(Mock(client=silent), log)
    keeper.keep(Failure("a", KEY, 1, 1, b"disk full"), ())
    await keeper.finish()
    keeper.give_up()
    why = "the cluster has not answered, and lockd cron is exiting"
    log.say.assert_called_once_with(f"warning: could not keep the output of {KEY}: {why}", "a")


@slow
def test_output_is_kept_only_for_a_failure_of_a_job_that_asks_for_it(hosts, lockd_client):
    hosts.write(
        **{"a --keep-output": "seq 30000; echo disk full >&2; exit 3", "succeeds --keep-output": "echo fine"},
        private="echo disk full; exit 3",
    )
    scheduler = hosts.start()
    hosts.reach()
    for awaited in ("a: failed", "succeeds: finished", "private: failed"):
        scheduler.wait_for(awaited)
    assert scheduler.stop() == 0
    output = lockd_client.kept_output("a")
    assert (output.key, output.attempt, output.host) == (KEY, 1, socket.gethostname())
    assert output.text.endswith("\n29999\n30000\ndisk full\n")
    assert len(output.text) == OUTPUT_BYTES_MAX
    assert lockd_client.kept_output("succeeds") is None
    assert lockd_client.kept_output("private") is None


@slow
def test_output_is_kept_whatever_has_ended_the_run(hosts, lockd_client):
    jobs = {
        "limited --time-limit 1": UNTIL_GO,
        "signalled": "kill -USR1 $$",
        "background": "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; sleep 1; exit 4) &",
        "cancelled": UNTIL_GO,
        "overlapping --overlap": "exit 1",
    }
    hosts.write(**{comment: f"echo working; {line}" for comment, line in jobs.items()})
    scheduler = hosts.start("--keep-output")
    hosts.reach()
    scheduler.wait_for("cancelled | working")
    assert lockd_client.cancel_run("cancelled", reason="it hangs")
    assert "time limit of 1" in kept(lockd_client, "limited").text
    for name in ("signalled", "background", "cancelled", "overlapping"):
        assert kept(lockd_client, name).text.startswith("working\n"), name


@slow
def test_output_is_kept_if_lockd_run_is_killed(hosts, lockd_client):
    hosts.write(a=f"echo working; {UNTIL_GO}")
    scheduler = hosts.start("--keep-output")
    hosts.reach()
    scheduler.wait_for("a | working")
    (run,) = scheduler.runs()
    run.kill()
    assert kept(lockd_client).text == "working\n"


@slow
def test_output_of_the_last_of_several_attempts_is_kept(hosts, lockd_client):
    hosts.write(**{"a --attempts 3 --keep-output": "echo attempt $LOCKD_ATTEMPT; exit 1"})
    schedulers = [hosts.start() for _ in range(3)]
    hosts.reach()
    hosts.wait_for("a: failed", count=3)
    assert [each.stop() for each in schedulers] == [0, 0, 0]
    output = lockd_client.kept_output("a")
    assert (output.attempt, output.text) == (3, "attempt 3\n")


@slow
def test_run_by_hand_masks_the_secrets_of_the_scheduler_the_crontab_and_the_command(hosts, lockd_client):
    token = hosts.home / "token"
    token.write_text("Z" * 40)
    hosts.environment |= {"API_TOKEN": "Zscheduler", "LOCKD_RUN_KEY": f"{KEY}/manual-"}
    hosts.crontab.write_text(
        "PGPASSWORD=Zcrontab\n# lockd: a\n0 4 * * * : mysql://ada:Zcommand@db/shop; DB_PASS=Zline; "
        f"echo $API_TOKEN $PGPASSWORD$DB_PASS Zcommand $(cat token) $LOCKD_RUN_KEY; "
        f"echo {'Y' * 40} | tee token; exit 3\n"
    )
    hosts.reach()
    by_hand = hosts.start("--run", "a", "--keep-output", "--token-file", str(token), is_awaited=False)
    assert by_hand.process.wait(TIMEOUT_S) == 3
    output = lockd_client.kept_output("a")
    assert output.text == f"*** ****** *** *** {output.key}\n***\n"


@slow
def test_refusal_is_logged_and_changes_no_result(tmp_path):
    held = ["env", f"LOCKD_MAX_MACHINE_VERSION={OUTPUTS - 1}"]
    with running(tmp_path / "cluster", 1, under=lambda _: held) as cluster, cluster.client() as client:
        hosts = Hosts(tmp_path, cluster.endpoints()[0])
        try:
            hosts.write(a="echo disk full; exit 3")
            hosts.reach()
            by_hand = hosts.start("--run", "a", "--keep-output", is_awaited=False)
            assert by_hand.process.wait(TIMEOUT_S) == 3
        finally:
            hosts.close()
        (record,) = client.runs()
    assert (record.failure_code, record.running) == (3, False)
    assert by_hand.lines[-2].startswith(f"a: failed {record.key} after ")
    assert by_hand.lines[-1].startswith(f"a: warning: could not keep the output of {record.key}: ")
    assert "older lockd" in by_hand.lines[-1]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("API_TOKEN=abcdef123456 ./sync", {"abcdef123456"}),
        ("export PGPASSWORD='two words'; psql", {"two words"}),
        ("""bash -c 'MODE=full PGPASSWORD="hunter2" pg_dump|gzip'""", {"hunter2"}),
        ("SCRIPT='API_TOKEN=abcdef123456 ./sync' ./wrapper", {"abcdef123456"}),
        ("MODE=incremental MAX_TOKENS=4096 PGPASSWORD= ./sync", set()),
    ],
)
def test_secret_variables_that_a_command_sets_itself_are_found(command, expected):
    assert set(in_line(command)) == expected


def test_half_written_secret_does_not_show_if_the_job_prints_more_while_it_is_stopped():
    output = b"token Zsecrlockd: sending SIGTERM to sync\ncleaning up\n"
    assert safe_text(output, TIMED_OUT, {"Zsecret-token"}) == "token lockd: sending SIGTERM to sync\ncleaning up\n"
