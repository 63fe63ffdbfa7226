"""Tests that `lockd break` and `lockd unlock` stop a running holder before its lock passes on."""

import json
import logging
import re
from contextlib import closing, suppress

import pytest

from lockd.redis_port.mapping import to_metadata
from lockd_client import LockdClient, LockLost
from tests.cli.command import run
from tests.cli.running import ENDLESS, is_alive
from tests.cli.shell import Shell, finish
from tests.support.cluster import running
from tests.support.eventually import eventually
from tests.support.examples import DOCS

pytestmark = [pytest.mark.slow, pytest.mark.forked_lockd]

BREAK = "lockd break a --reason stuck --owner bob --yes"
NEXT = "lockd run a -- sh -c 'kill -0 {pid} 2>&- && echo overlap || echo alone'"


def hold(sh, options="", script=f"trap '' TERM; echo $LOCKD_FENCE $$; {ENDLESS}"):
    """Starts a job with a TTL of ten minutes, and returns its process, its token and the ID of its command."""
    (sh.folder / "job").write_text(script)
    job = sh.start(f"exec lockd run a --ttl 10m {options} -- sh job")
    return job, *map(int, job.stdout.readline().split())


@pytest.mark.parametrize(
    ("command", "options"),
    [
        (BREAK, ""),
        pytest.param("lockd unlock a", "", marks=pytest.mark.slow),
        pytest.param(BREAK, "--close", marks=pytest.mark.slow),
        pytest.param(BREAK, "--at-least 1h", marks=pytest.mark.slow),
    ],
)
def test_next_holder_starts_only_after_the_command_of_a_broken_lock_is_gone(sh, lockd_server, command, options):
    job, token, pid = hold(sh, options)
    successor = sh.start(NEXT.format(pid=pid))
    lockd_server.until_waiting("a")
    code, stdout, stderr = sh.run(f"{command} --token {token} -o json")
    assert (code, json.loads(stdout)["confirmed"]) == (0, True)
    assert stderr.endswith("The holder of a confirmed that it has stopped.\n")
    assert finish(successor)[:2] == (0, "alone\n")
    code, _, stderr = finish(job)
    assert code == 75, stderr
    assert "the lock a was broken by " in stderr


def test_command_of_a_broken_lock_may_tidy_up_for_its_grace_period_and_is_not_recorded(sh, lockd_client):
    script = f"trap 'sleep 1.5; touch tidy; exit 0' TERM; echo $LOCKD_FENCE $$; {ENDLESS}"
    job, token, _ = hold(sh, "--once v1 --grace 1m", script)
    assert lockd_client.break_hold(token, reason="stuck", stop_within=600).confirmed
    assert (sh.folder / "tidy").exists()
    assert (finish(job)[0], lockd_client.run_record("a", "v1").succeeded) == (75, False)


@pytest.mark.parametrize("options", ["--now", "--wait-for-expiry --now"])
def test_break_now_does_not_wait_and_promises_no_end_of_the_work(sh, options):
    job, token, pid = hold(sh)
    code, _, stderr = sh.run(f"{BREAK} --token {token} {options}")
    assert code == 0
    assert stderr.endswith("The holder of a did not confirm that it has stopped. It may still be working.\n")
    assert (finish(job)[0], is_alive(pid)) == (75, False)


def read_until(process, start):
    """Returns the first line of a process's stderr that begins with this text."""
    return next(line for line in process.stderr if line.startswith(start))


@pytest.mark.parametrize("command", [BREAK, f"{BREAK} --now --wait-for-expiry", "lockd unlock a"])
def test_lock_of_an_unreachable_holder_passes_on_only_when_its_lease_has_ended(sh, lockd_server, lockd_client, command):
    lock = lockd_client.lock("a", ttl=600, owner="ann")
    lock.acquire()
    lockd_server.partition(lockd_client)
    breaking = sh.start(f"{command} --token {lock.token}")
    waiting = r"Waiting for ann to confirm that it has stopped, or else for its lease to end: until [\d:]{8}, in \d+m"
    assert re.match(waiting, read_until(breaking, "Waiting"))
    eventually(lambda: lockd_server.holders("a")[0].stopping)
    assert "told to stop 0s ago by " in sh.run("lockd explain a")[1]
    lockd_server.advance(60)
    assert lockd_server.holders("a")
    lockd_server.advance(541)
    code, _, stderr = finish(breaking)
    assert code == 0, stderr
    assert stderr.endswith("It may still be working, although its lease has ended.\n")


@pytest.mark.parametrize("value", [b"text", b"\xff"])
def test_break_of_a_redis_lock_says_that_it_waits_for_the_ttl(sh, lockd_server, lockd_client, value):
    hold = lockd_client.lock("a", ttl=600, owner="ann", metadata=dict(to_metadata(value)))
    hold.acquire()
    lockd_server.partition(lockd_client)
    breaking = sh.start(f"{BREAK} --token {hold.token}")
    assert re.match(r"Waiting for the TTL of ann to end: until [\d:]{8}, in \d+m", read_until(breaking, "Waiting"))
    eventually(lambda: lockd_server.holders("a")[0].stopping)
    lockd_server.advance(601)
    assert finish(breaking)[0] == 0


def test_long_wait_for_a_holder_gives_no_advice_for_python(lockd_server, lockd_client, monkeypatch):
    break_hold = LockdClient.break_hold

    def slow_break(client, token, **options):
        logging.getLogger("lockd_client").warning("pass stop_within=0", extra={"lockd_reason": "SLOW_STOP"})
        logging.getLogger("lockd_client").warning("a node is unreachable")
        options["stop_within"] = 0
        return break_hold(client, token, **options)

    monkeypatch.setattr(LockdClient, "break_hold", slow_break)
    with suppress(LockLost), lockd_client.lock("a") as lock:
        result = run(lockd_server.endpoint, *BREAK.split()[1:], "--token", str(lock.token))
    assert "a node is unreachable" in result.stderr
    assert "stop_within" not in result.stderr


@pytest.mark.parametrize("command", [BREAK, "lockd unlock a"])
def test_wait_for_a_holder_without_a_lease_names_the_command_that_ends_it(sh, lockd_server, lockd_client, command):
    lock = lockd_client.lock("a", ttl=0, auto_renew=False)
    with suppress(LockLost), lock:
        breaking = sh.start(f"{command} --token {lock.token}")
        assert "It has no lease, so there is no time limit" in read_until(breaking, "Waiting")
        assert sh.run(read_until(breaking, "lockd "))[0] == 0
        assert not lockd_server.holders("a")
        assert finish(breaking)[0] == 0


@pytest.mark.parametrize("command", [BREAK, "lockd unlock a"])
@pytest.mark.parametrize("taking", ["lockd freeze a --reason upkeep", "lockd lock a", "lockd lock a --ttl 1h"])
def test_hold_without_a_process_ends_at_once(sh, lockd_server, taking, command):
    code, _, stderr = sh.run(f"{command} --token $({taking})")
    assert code == 0
    assert "confirm" not in stderr
    assert not lockd_server.holders("a")


DOCKER = f"""#!/bin/sh
case $1 in
run) echo $LOCKD_FENCE; {ENDLESS};;
rm) echo "$@" > removed;;
esac
"""
"""This stands in for the Docker client."""


@pytest.fixture
def docker(sh):
    (sh.folder / "bin/docker").write_text(DOCKER)
    (sh.folder / "bin/docker").chmod(0o755)


def test_run_of_docker_neither_confirms_a_break_nor_claims_to_have_killed_the_work(sh, docker, lockd_server):
    job = sh.start("exec lockd run a --ttl 10m -- docker run image")
    breaking = sh.start(f"{BREAK} --token {int(job.stdout.readline())}")
    code, _, stderr = finish(job)
    assert (code, stderr.endswith("The work that it started elsewhere may still be running\n")) == (75, True)
    assert "the lock a is being broken by bob" in stderr
    lockd_server.advance(601)
    assert "did not confirm" in finish(breaking)[2]


def test_container_wrapper_of_the_manual_removes_its_container_when_its_lock_is_broken(sh, docker):
    section = (DOCS / "jobs/run.md").read_text().partition("## Work that lockd cannot stop")[2].partition("\n## ")[0]
    wrapper, line = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    (sh.folder / "in-container").write_text(wrapper)
    (sh.folder / "in-container").chmod(0o755)
    job = sh.start(line)
    token = int(job.stdout.readline())
    sh.start(f"{BREAK.replace(' a ', ' report ')} --token {token}")
    assert finish(job)[0] == 75
    assert (sh.folder / "removed").read_text() == f"rm --force job-{token}\n"


def test_holder_confirms_a_break_after_its_node_has_died(tmp_path):
    with running(tmp_path) as cluster:
        leader = cluster.wait_until_healthy()
        with closing(Shell(tmp_path, ",".join(cluster.endpoints(leader, *cluster.others(leader))))) as sh:
            job, token, pid = hold(sh)
            cluster.kill(leader)
            assert json.loads(sh.run(f"{BREAK} --token {token} -o json")[1])["confirmed"]
            assert (is_alive(pid), finish(job)[0]) == (False, 75)


def test_break_waits_for_a_program_that_took_its_lock_by_name_with_a_ttl(sh, lockd_server, lockd_client):
    assert lockd_client.Lock("a", ttl=600)
    breaking = sh.start(f"{BREAK} --token {lockd_server.holders('a')[0].token}")
    eventually(lambda: lockd_server.holders("a")[0].stopping)
    assert lockd_client.Unlock("a")
    assert finish(breaking)[2].endswith("The holder of a confirmed that it has stopped.\n")
