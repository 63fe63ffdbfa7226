"""Tests that deadlocks among nested `lockd run` commands are refused, and that parallel ones never get a false one."""

import json
import sys

import pytest

from lockd_client import LockdClient
from tests.cli.command import run
from tests.cli.shell import Shell, finish
from tests.support.eventually import eventually


def wait_for_waiter(client: LockdClient, name: str) -> None:
    eventually(lambda: client.get(name).waiters)


@pytest.mark.slow
def test_a_nested_run_of_the_same_lock_is_refused(sh: Shell, lockd_client: LockdClient) -> None:
    code, stdout, stderr = sh.run("lockd run a -- lockd run a -q -E 9 -- echo ran")
    assert (code, stdout) == (9, "")
    assert stderr.splitlines()[:2] == [
        "lockd: waiting for a would cause a deadlock:",
        "  this command waits for a, and is blocked by an enclosing `lockd run`",
    ]
    assert not lockd_client.is_locked("a")
    assert not list(sh.folder.glob("lockd-run-*"))


@pytest.mark.slow
@pytest.mark.forked_lockd
def test_nested_run_that_would_deadlock_on_opposite_lock_order_is_refused_with_the_wait_chain(
    sh: Shell, lockd_client: LockdClient
) -> None:
    second = sh.start("lockd run b --owner bob -- sh -c 'await go; lockd run a -- echo second'")
    eventually(lambda: lockd_client.is_locked("b"))
    # The first nested run has to return the agent, or the deadlock would go unnoticed.
    first = sh.start("lockd run a --owner ann -- sh -c 'lockd run c -- true; lockd run b --owner inner -- echo first'")
    wait_for_waiter(lockd_client, "b")

    (link,) = json.loads(run(lockd_client.endpoints[0], "explain", "a", "-o", "json").stdout)["chain"]
    assert (link["holder"]["owner"], link["waits"]["owner"], link["lock"]["holders"][0]["owner"]) == (
        "ann",
        "inner",
        "bob",
    )

    (sh.folder / "go").touch()
    code, stdout, stderr = finish(second)
    assert (code, stdout) == (1, "")
    assert "this command waits for a, and is blocked by inner\n  inner waits for b, and is blocked by an" in stderr
    assert finish(first) == (0, "first\n", "")


@pytest.mark.slow
@pytest.mark.forked_lockd
def test_parallel_runs_nested_in_one_lockd_run_take_turns_on_the_same_lock(
    sh: Shell, lockd_client: LockdClient
) -> None:
    jobs = 'lockd run db -- sh -c "touch held; await go; echo 1" & await held; lockd run db -- echo 2; wait'
    process = sh.start(f"lockd run build -- sh -c '{jobs}'")
    wait_for_waiter(lockd_client, "db")
    (sh.folder / "go").touch()
    assert finish(process) == (0, "1\n2\n", "")


@pytest.mark.slow
@pytest.mark.forked_lockd
def test_nested_lockd_run_on_its_parents_lock_reports_a_deadlock_even_while_a_sibling_runs(sh: Shell) -> None:
    jobs = 'lockd run x -- sh -c "touch held; await go" & await held; lockd run a -- echo ran; echo $?; touch go; wait'
    _, stdout, stderr = sh.run(f"lockd run a --owner ann -- sh -c '{jobs}'")
    assert stdout == "1\n"
    assert "would cause a deadlock:\n  a is held by the enclosing `lockd run` (ann)\n" in stderr


@pytest.mark.slow
def test_waiting_for_a_lock_left_by_a_killed_nested_lockd_run_is_not_a_deadlock(
    sh: Shell, lockd_client: LockdClient
) -> None:
    (sh.folder / "killed").write_text("lockd run db -- sh -c 'touch held; await never' & await held; kill -9 $!")
    process = sh.start("lockd run a -- sh -c 'lockd run b -- sh killed; lockd run db -- echo again'")
    wait_for_waiter(lockd_client, "db")
    lockd_client.break_hold(lockd_client.holders("db")[0].token, reason="its lease is over", stop_within=0)
    assert finish(process)[:2] == (0, "again\n")
    assert not list(sh.folder.glob("lockd-run-*"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "lockd run a --close -- sh -c 'lockd run a -- echo next & await go'",
        "lockd run a -- sh -c 'setsid lockd run a -- echo next & await go'",
        "lockd run a -- sh -c 'lockd run a --independent -- true & await go; kill $!; wait; echo next'",
    ],
    ids=["close", "daemon", "independent"],
)
def test_nested_lockd_run_that_is_independent_of_its_parent_can_wait_for_the_parents_lock(
    sh: Shell, lockd_client: LockdClient, script: str
) -> None:
    process = sh.start(script)
    wait_for_waiter(lockd_client, "a")
    info = lockd_client.get("a")
    assert info.waiters[0].agent != info.holders[0].agent
    (sh.folder / "go").touch()
    assert finish(process)[1] == "next\n"


@pytest.mark.slow
@pytest.mark.forked_lockd
def test_nested_run_with_a_minimum_hold_time_is_refused_semaphore_slots_held_by_the_outer_run(sh: Shell) -> None:
    nested = "lockd run gpu --slots 2 --at-least 1 --ttl 2 --wait forever"  # With --at-least, it is its own agent.
    jobs = f"{nested} --take 2 -- echo both; {nested} -- printenv LOCKD_SLOTS"
    code, stdout, stderr = sh.run(f"lockd run gpu --slots 2 --owner ann -- sh -c '{jobs}'")
    assert (code, stdout) == (0, "1\n")
    assert stderr.count("gpu is held by the enclosing `lockd run` (ann)") == 1


@pytest.mark.slow
def test_python_program_that_waits_for_the_lock_of_its_lockd_run_gets_deadlock_error(sh: Shell) -> None:
    program = 'import lockd_client; lockd_client.LockdClient().lock("a").acquire()'
    code, _, stderr = sh.run(f"lockd run a -- {sys.executable} -c '{program}'")
    assert code == 1
    assert "DeadlockError: Waiting for this lock would cause a deadlock, because the `lockd run` around" in stderr
