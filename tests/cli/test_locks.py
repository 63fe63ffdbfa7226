"""Tests the output, exit codes and effects of `lockd lock`, `unlock` and `break` against a fake node."""

import json
import os
import pty
import re
import shlex
from pathlib import Path

import grpc
import pytest

from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
from tests.cli.command import Process, run
from tests.client.fake_node import Fail, FakeNode
from tests.support.eventually import eventually

# ---- lock and unlock


def test_lock_is_acquired_listed_and_released(node: FakeNode) -> None:
    locked = run(node, "lock", "jobs/nightly", "--ttl", "60", "--owner", "ann", "--reason", "the report")
    assert (locked.exit_code, locked.stdout, locked.stderr) == (0, "1\n", "")
    listed = run(node, "list")
    assert listed.exit_code == 0
    assert listed.stdout.splitlines() == [
        "NAME          TOKEN  OWNER  AGE  REMAINING  REASON",
        "jobs/nightly  1      ann    0s   1m00s      the report",
    ]
    unlocked = run(node, "unlock", "jobs/nightly", "--token", "1")
    assert (unlocked.exit_code, unlocked.output) == (0, "")
    assert not node.holds


def test_lock_passes_its_options_to_the_request(node: FakeNode) -> None:
    options = ["--ttl", "60", "--lock-delay", "2.5", "--shared", "--reason", "why", "--owner", "ann"]
    run(node, "lock", "a", "b", *options)
    (request,) = node.calls(lockd_pb2.LockRequest)
    assert [(want.name, want.mode) for want in request.wants] == [("a", lockd_pb2.SHARED), ("b", lockd_pb2.SHARED)]
    assert (request.ttl_ms, request.lock_delay_ms, request.wait_ms, request.session_id) == (60_000, 2500, 0, 0)
    assert (request.reason, request.owner) == ("why", "ann")


@pytest.mark.parametrize(
    ("options", "wait_ms"),
    [
        ((), 0),
        (("--no-wait",), 0),
        (("--wait", "0"), 0),
        (("-w", "-1"), -1),
        (("--wait", "forever"), -1),
    ],
)
def test_lock_command_sends_its_wait_option_to_the_server_in_milliseconds(
    node: FakeNode, options: tuple[str, ...], wait_ms: int
) -> None:
    assert run(node, "lock", "a", *options).exit_code == 0
    assert node.calls(lockd_pb2.LockRequest)[0].wait_ms == wait_ms


def test_several_locks_are_acquired_atomically_with_one_fencing_token(node: FakeNode) -> None:
    assert run(node, "lock", "a", "b").stdout == "1\n"
    assert sorted(node.holds) == ["a", "b"]
    assert run(node, "lock", "b", "c").exit_code == 1
    assert sorted(node.holds) == ["a", "b"]


def test_locking_a_held_lock_exits_1_and_describes_the_holder(node: FakeNode) -> None:
    run(node, "lock", "a", "--ttl", "60", "--owner", "ann", "--reason", "tests")
    node.clock_ms += 192_000
    refused = run(node, "lock", "a")
    assert (refused.exit_code, refused.stdout) == (1, "")
    told = r"lockd: a is held by ann for 3m12s: token 1, expires in 1m00s, reason: tests\n"
    assert re.fullmatch(told, refused.stderr)


def test_hold_without_a_ttl_is_shown_as_no_ttl(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    assert "a is held by ann for 0s: token 1, no TTL" in run(node, "lock", "a").stderr
    assert "no TTL" in run(node, "list").stdout


@pytest.mark.slow
def test_lock_with_wait_acquires_once_the_lock_is_free(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    with Process(node, "lock", "a", "--wait", "60", "--owner", "bob") as waiting:
        eventually(lambda: node.state.waiters)
        assert "a has 1 waiter" in run(node, "lock", "a").stderr
        node.lose(1)
        assert waiting.end() == (0, "2\n", "")
    assert node.holds["a"].owner == "bob"


@pytest.mark.slow
def test_timed_out_wait_exits_1_and_names_the_holder(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    with Process(node, "lock", "a", "--wait", "60", "-o", "json") as waiting:
        eventually(lambda: node.state.waiters)
        node.time_out()
        code, out, err = waiting.end()
    assert (code, json.loads(out)["outcome"]) == (1, "TIMED_OUT")
    assert err.startswith("lockd: a is held by ann")


@pytest.mark.slow
def test_ctrl_c_removes_a_waiting_lock_command_from_the_queue(node: FakeNode) -> None:
    run(node, "lock", "a")
    with Process(node, "lock", "a", "--wait", "forever") as waiting:
        eventually(lambda: node.state.waiters)
        waiting.interrupt()
        assert waiting.end() == (130, "", "\nlockd: interrupted\n")
    assert not node.state.waiters
    assert node.calls(lockd_pb2.CancelRequest)


def test_lock_command_says_to_try_again_if_the_lock_became_free_just_after_it_was_refused(node: FakeNode) -> None:
    run(node, "lock", "a")

    def gone(_context: object) -> None:
        node.lose(1)

    node.before.extend([lambda _: None, gone])  # Lock, then Get
    refused = run(node, "lock", "a")
    assert (refused.exit_code, refused.stderr) == (
        1,
        "lockd: a was held by someone else, but is free now; try again\n",
    )


def test_refused_lock_exits_1_even_if_the_holder_lookup_fails(node: FakeNode) -> None:
    run(node, "lock", "a")
    node.before.extend([lambda _: None, Fail(grpc.StatusCode.PERMISSION_DENIED)])
    refused = run(node, "lock", "a")
    assert (refused.exit_code, refused.stderr) == (1, "lockd: a was not acquired\n")


def test_lock_and_unlock_print_their_outcomes_as_json(node: FakeNode) -> None:
    assert json.loads(run(node, "lock", "a", "--owner", "ann", "-o", "json").stdout)["token"] == 1
    again = run(node, "lock", "a", "-o", "json")
    assert again.exit_code == 1
    answer = json.loads(again.stdout)
    assert (answer["acquired"], answer["outcome"], answer["token"]) == (False, "HELD_BY_OTHER", 0)
    assert answer["in_the_way"][0]["holders"][0]["owner"] == "ann"
    wrong = run(node, "unlock", "a", "--token", "9", "-o", "json")
    assert (wrong.exit_code, json.loads(wrong.stdout)["released"]) == (1, False)
    assert json.loads(run(node, "unlock", "a", "--token", "1", "-o", "json").stdout)["outcome"] == "RELEASED"


def test_unlock_without_read_permission_suggests_passing_the_fencing_token(node: FakeNode) -> None:
    """The holder's access token may have been restricted to other prefixes since it acquired the lock."""
    node.before.append(Fail(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED", "'a' is outside of the prefixes"))
    result = run(node, "unlock", "a")
    assert result.exit_code == 77
    assert "'a' is outside of the prefixes. If you hold the lock, you can still release it" in result.stderr
    assert "lockd unlock a --token TOKEN" in result.stderr


def test_unlock_without_a_fencing_token_suggests_break_for_another_owners_lock(node: FakeNode) -> None:
    run(node, "lock", "it's mine", "--owner", "ann")
    refused = run(node, "unlock", "it's mine")
    assert (refused.exit_code, refused.stdout) == (64, "")
    assert "it's mine is held by ann" in refused.stderr
    line = refused.stderr.splitlines()[-1]
    assert line == "lockd break 'it'\"'\"'s mine' --token 1 --reason WHY"
    assert node.holds
    assert run(node, *shlex.split(line)[1:], "--yes").exit_code == 0
    assert not node.holds
    assert "is not held" in run(node, "unlock", "other").stderr


def test_suggested_command_puts_dashes_before_a_name_that_looks_like_an_option(node: FakeNode) -> None:
    run(node, "lock", "--owner", "ann", "--", "-x")
    line = run(node, "unlock", "--", "-x").stderr.splitlines()[-1]
    assert line == "lockd break --token 1 --reason WHY -- -x"
    assert run(node, "unlock", "--token", "1", "--", "-x").exit_code == 0


def test_unlock_without_a_fencing_token_prints_a_working_command_for_the_holder(node: FakeNode) -> None:
    """The owner label has no process ID, because the `lockd lock` process has exited."""
    run(node, "lock", "a")
    owner = node.holds["a"].owner
    assert re.fullmatch(r"[^@]+@[^:]+", owner)
    line = run(None, "unlock", "a", "--endpoint", node.endpoint).stderr.splitlines()[-1]
    assert line == f"lockd unlock a --token 1 --endpoint {node.endpoint}"
    assert run(None, *shlex.split(line)[1:]).exit_code == 0
    assert not node.holds


def test_break_without_a_fencing_token_prints_a_working_command(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    refused = run(node, "break", "a", "--reason", "ann has gone")
    line = refused.stderr.splitlines()[-1]
    assert (refused.exit_code, line) == (64, "lockd break a --token 1 --reason 'ann has gone'")
    assert run(node, *shlex.split(line)[1:], "--yes").exit_code == 0
    assert not node.holds


def test_unlock_with_a_wrong_fencing_token_fails(node: FakeNode) -> None:
    assert run(node, "unlock", "a", "--token", "7").stderr == "lockd: token 7 does not hold a\n"
    run(node, "lock", "a", "--owner", "ann")
    refused = run(node, "unlock", "a", "--token", "7")
    assert refused.exit_code == 1
    assert "a is held by ann" in refused.stderr


@pytest.mark.slow
@pytest.mark.linux
def test_lock_prints_the_fencing_token_on_stderr_if_stdout_is_full(node: FakeNode, tmp_path: Path) -> None:
    with open("/dev/full", "wb") as full, Process(node, "lock", "a", "b", stdout=full) as process:
        code, _, err = process.end()
    lines = err.splitlines()
    assert (code, len(lines)) == (74, 3)
    assert lines[1] == "lockd unlock a --token 1"
    assert "No space left" in lines[2]


# ---- break


def test_break_command_prints_the_lock_holder_and_sends_the_reason_to_the_server(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann", "--reason", "tests")
    broken = run(node, "break", "a", "--token", "1", "--reason", "ann has gone", "--owner", "ops", "--yes")
    assert (broken.exit_code, broken.stdout) == (0, "")
    assert broken.stderr == "a is held by ann for 0s: token 1, no TTL, reason: tests\n"
    (request,) = node.calls(lockd_pb2.UnlockRequest)
    assert (request.force, request.token, request.reason, request.owner) == (True, 1, "ann has gone", "ops")
    assert not node.holds


def test_break_prints_its_outcome_as_json(node: FakeNode) -> None:
    run(node, "lock", "a")
    broken = run(node, "break", "a", "--token", "1", "--reason", "x", "--yes", "-o", "json")
    assert json.loads(broken.stdout) == {
        "name": "a",
        "token": 1,
        "released": True,
        "outcome": "RELEASED",
        "holders": [],
        "confirmed": None,
        "may_run_for": 0,
    }


def test_break_with_a_wrong_fencing_token_keeps_the_lock(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    refused = run(node, "break", "a", "--token", "7", "--reason", "x", "--yes")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert refused.stderr.splitlines()[0] == "lockd: token 7 does not hold a"
    assert "a is held by ann" in refused.stderr
    assert node.holds


@pytest.mark.parametrize(
    "options",
    [
        ("--token", "1", "--yes"),
        ("--reason", "x", "--yes"),
        ("--token", "1", "--reason", " ", "--yes"),
        ("--token", "1", "--reason", "x"),  # and no terminal
    ],
)
def test_break_requires_a_fencing_token_a_reason_and_confirmation(node: FakeNode, options: tuple[str, ...]) -> None:
    run(node, "lock", "a")
    assert run(node, "break", "a", *options).exit_code == 64
    assert node.holds


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "code", "is_held"), [("y\n", 0, False), ("n\n", 1, True), ("\n", 1, True)])
def test_break_asks_for_confirmation(node: FakeNode, typed: str, code: int, is_held: bool) -> None:
    run(node, "lock", "a", "--owner", "ann")
    ours, theirs = pty.openpty()
    with open(ours, "wb") as keyboard, open(theirs) as terminal:
        keyboard.write(typed.encode())
        keyboard.flush()
        with Process(node, "break", "a", "--token", "1", "--reason", "x", stdin=terminal) as process:
            ended, _, err = process.end()
    assert (ended, bool(node.holds)) == (code, is_held)
    assert err.startswith("a is held by ann for 0s: token 1, no TTL\nBreak the lock of ann? [y/N]: ")


@pytest.mark.slow
def test_ctrl_c_at_the_break_prompt_keeps_the_lock(node: FakeNode) -> None:
    run(node, "lock", "a")
    ours, theirs = pty.openpty()
    with (
        open(theirs) as terminal,
        Process(node, "break", "a", "--token", "1", "--reason", "x", stdin=terminal) as process,
    ):
        assert process.popen.stderr is not None
        process.popen.stderr.readline()
        process.interrupt_until_it_ends()
        code, _, err = process.end()
    os.close(ours)
    assert (code, bool(node.holds)) == (130, True)
    assert err.endswith("lockd: interrupted\n")


# ---- common mistakes


@pytest.mark.parametrize(
    ("typed", "command"),
    [
        ("backup -- touch done", "touch done"),
        ("--ttl 60 backup -- not-installed -x", "not-installed -x"),
        ("backup touch done", "touch done"),
        ("backup /bin/sh", "/bin/sh"),
    ],
)
@pytest.mark.usefixtures("stderr_is_a_terminal")
def test_lock_with_a_command_is_refused_and_suggests_run(node: FakeNode, typed: str, command: str) -> None:
    locked = run(node, "lock", *typed.split())
    assert (locked.exit_code, locked.stdout) == (64, "")
    assert f"\n  lockd run backup -- {command}\n" in locked.stderr
    assert not node.holds


@pytest.mark.parametrize(
    "typed", ["a b c", "a --", "a -- -b", "--ttl 60 -- backup touch done", "a tar", "build test deploy"]
)
def test_lock_with_several_names_is_not_taken_for_a_command(node: FakeNode, typed: str) -> None:
    locked = run(node, "lock", *typed.split())
    assert (locked.exit_code, locked.stderr) == (0, "")


def test_lock_without_an_owner_is_described_in_whole_sentences(node: FakeNode) -> None:
    with grpc.insecure_channel(node.endpoint) as channel:
        lockd_pb2_grpc.LockServiceStub(channel).Lock(lockd_pb2.LockRequest(name="a"))
    assert "a is held for 0s: token 1" in run(node, "lock", "a").stderr
    assert "a: an unnamed owner releases it" in run(node, "explain", "a").stdout
