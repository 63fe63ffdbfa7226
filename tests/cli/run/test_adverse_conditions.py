"""Tests `lockd run` in adverse conditions.

These include a terminal that is gone or belongs to another session, a command that it may not signal, closed files, and
a signal between the grant and the start of the command.
"""

import os
import queue
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import grpc
import psutil
import pytest

from lockd_client import LockdClient
from tests.cli.command import Started
from tests.cli.running import (
    ENDLESS,
    NOBODY,
    as_root,
    is_alive,
    lockd_run,
    logging_to,
    of_another_user,
    on_a_terminal,
    quoted,
    redirected,
    renewing_run,
    renews_from_now_on,
    run_of,
    shell,
)
from tests.client.fake_node import Fail, FakeNode
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.tiers import REPETITION

pytestmark = pytest.mark.slow


def is_watchdog(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.name().startswith("watchdog")
    return True


# ---- a terminal that hangs up


def test_a_terminal_that_hangs_up_ends_the_command(node: FakeNode, tmp_path: Path) -> None:
    said = tmp_path / "said"
    with on_a_terminal(node, *logging_to(said, lockd_run(f"echo ready; {ENDLESS}"))) as terminal:
        terminal.sees("ready")
        terminal.hang_up()
        assert (terminal.ends_with(), said.read_text()) == (128 + signal.SIGHUP, "")
    assert not node.holds


@pytest.mark.parametrize("first", ["", "trap '' HUP; "], ids=["the command ignores it", "both do, as under nohup"])
def test_command_that_ignores_sighup_holds_the_lock_until_it_exits(node: FakeNode, tmp_path: Path, first: str) -> None:
    end, said = tmp_path / "end", tmp_path / "said"
    script = f"trap '' HUP; echo ready; until [ -e {end} ]; do sleep 0.05; done; exit 5"
    with on_a_terminal(node, *redirected(renewing_run(script), f"2>{said}", first)) as terminal:
        terminal.sees("ready")
        terminal.hang_up()
        assert renews_from_now_on(node)
        end.touch()
        assert (terminal.ends_with(), said.read_text()) == (5, "")
    assert not node.holds


def test_hangup_of_the_parent_shell_releases_the_lock_silently(node: FakeNode, tmp_path: Path) -> None:
    said = tmp_path / "said"
    with shell(node) as terminal:
        terminal.type(quoted(lockd_run(f'echo re"ad"y; {ENDLESS}')) + f" 2>{said}\n")
        terminal.sees("ready")
        terminal.hang_up()
        eventually(lambda: not node.holds)
    assert said.read_text() == ""


def test_terminal_hangup_removes_a_waiting_lockd_run_from_the_lock_queue(node: FakeNode, tmp_path: Path) -> None:
    ran, said = tmp_path / "ran", tmp_path / "said"
    with LockdClient(port=node.port) as client:
        client.try_lock("a", ttl=0)
        with on_a_terminal(node, *logging_to(said, lockd_run(f"touch {ran}"))) as terminal:
            eventually(lambda: node.state.waiters)
            terminal.hang_up()
            assert (terminal.ends_with(), said.read_text().strip()) == (130, "lockd: interrupted")
    assert not node.state.waiters
    assert not ran.exists()


def test_run_under_nohup_keeps_waiting_after_a_hangup(node: FakeNode, tmp_path: Path) -> None:
    ran, said = tmp_path / "ran", tmp_path / "said"
    with LockdClient(port=node.port) as client:
        held = client.try_lock("a", ttl=0)
        run = lockd_run(f"touch {ran}")
        with on_a_terminal(node, *redirected(run, f"2>{said}", "trap '' HUP; ")) as terminal:
            eventually(lambda: node.state.waiters)
            terminal.hang_up()
            client.unlock(held.token)
            assert (terminal.ends_with(), said.read_text()) == (0, "")
    assert ran.exists()


def test_lost_lock_exits_75_after_the_terminal_hangs_up(node: FakeNode) -> None:
    with on_a_terminal(node, *renewing_run(f"trap '' HUP; echo ready; {ENDLESS}")) as terminal:
        terminal.sees("ready")
        terminal.hang_up()
        node.lose(node.holds["a"].token)
        assert terminal.ends_with() == 75


def test_run_exits_130_if_its_terminal_closes_while_it_waits_for_the_lock(node: FakeNode) -> None:
    with LockdClient(port=node.port) as client:
        client.try_lock("a", ttl=0)
        with on_a_terminal(node, *lockd_run("true")) as terminal:
            eventually(lambda: node.state.waiters)
            terminal.hang_up()
            assert terminal.ends_with() == 130


@pytest.mark.linux
def test_a_release_that_failed_does_not_change_the_commands_exit_code(node: FakeNode) -> None:
    """The exit code also stays the same if the failure cannot be printed."""
    with Started(node, *redirected(lockd_run("echo; read x; exit 5", "--timeout", "1"), "2>/dev/full")) as process:
        process.line()
        node.stop()
        assert process.end()[0] == 5


# ---- a terminal that is another's


def test_parent_shell_can_read_from_the_terminal_after_lockd_run_exits(node: FakeNode) -> None:
    """A shell without job control does not take it back by itself."""
    script = '"$@"; read x; echo "g"ot "$x"'
    with on_a_terminal(node, "sh", "-c", script, "sh", *lockd_run("read x; echo ready")) as terminal:
        terminal.type("first\n")
        terminal.sees("ready")
        terminal.type("second\n")
        terminal.sees("got second")
        assert terminal.ends_with() == 0


def test_command_under_lockd_run_can_read_a_tty_that_is_not_its_controlling_terminal(node: FakeNode) -> None:
    """As under setsid(1), `lockd run` can neither give the terminal to the command nor take it back."""
    here, there = os.openpty()
    run = lockd_run('[ -t 0 ] && read x && [ "$x" = hello ] && exit 7')
    try:
        with Started(node, *run, stdin=there, stdout=subprocess.DEVNULL, start_new_session=True) as process:
            os.write(here, b"hello\n")
            assert process.end() == (7, "", "")
    finally:
        os.close(here)
        os.close(there)
    assert not node.holds


@pytest.mark.parametrize(
    "how",
    [
        "--wait",
        pytest.param(
            "--ctty --wait",
            marks=pytest.mark.skipif(os.geteuid() != 0, reason="root alone may take a terminal from its session"),
        ),
    ],
)
def test_run_returns_the_exit_code_of_a_command_in_its_own_unix_session(
    node: FakeNode, tmp_path: Path, how: str
) -> None:
    """With --ctty, the new session takes the terminal, which hangs up when that session ends."""
    said = tmp_path / "said"
    run = lockd_run(f"exec setsid {how} sh -c 'echo ready; read x; exit 7'")
    with on_a_terminal(node, *logging_to(said, run)) as terminal:
        terminal.sees("ready")
        terminal.type("\n")
        assert (terminal.ends_with(), said.read_text()) == (7, "")
    assert not node.holds


# ---- a command that may not be ended, or that was stopped


@pytest.mark.external
@as_root
def test_run_holds_the_lock_until_another_users_command_exits(node: FakeNode) -> None:
    with Started(node, *of_another_user("echo $$; read x; exit 6")) as process:
        command = int(process.line())
        assert psutil.Process(command).uids().real == NOBODY
        process.popen.send_signal(signal.SIGTERM)
        assert renews_from_now_on(node)
        assert process.end() == (6, "", "")
    assert not node.holds


@pytest.mark.external
@as_root
def test_run_exits_75_if_another_users_command_outlives_the_lock(node: FakeNode) -> None:
    with Started(node, *of_another_user("echo ready; read x; exit 0")) as process:
        process.line()
        node.lose(node.holds["a"].token)
        assert process.popen.stderr is not None
        assert "a was lost. setpriv belongs to another user" in process.popen.stderr.readline()
        code, _, stderr = process.end()
        assert code == 75
        assert "the lock a was lost; setpriv kept running, and has now exited" in stderr


def test_run_terminates_a_command_suspended_by_sigstop_if_its_lock_cannot_be_renewed(node: FakeNode) -> None:
    script = f"trap 'exit 0' TERM; echo $$; kill -STOP $$; {ENDLESS}"
    with Started(node, *lockd_run(script, "--ttl", "6", "--grace", "3", "--timeout", "3")) as process:
        command = psutil.Process(int(process.line()))
        eventually(lambda: command.status() == psutil.STATUS_STOPPED)
        node.stop()
        assert process.popen.wait(TIMEOUT_S) == 75
        assert "sh was terminated because a could not be renewed" in process.popen.communicate()[1]


# ---- files that are closed, or cannot be written to


@pytest.mark.linux
@pytest.mark.parametrize(
    "closed", [(0,), *(pytest.param(each, marks=REPETITION) for each in [(1,), (2,), (0, 1)]), (0, 1, 2)]
)
def test_file_descriptors_closed_for_lockd_run_stay_closed_for_its_command(
    node: FakeNode, closed: tuple[int, ...]
) -> None:
    script = "".join(f"[ ! -e /proc/$$/fd/{fd} ] && " for fd in closed) + "exit 7"
    with Started(node, *redirected(lockd_run(script), " ".join(f"{fd}>&-" for fd in closed))) as process:
        assert process.end() == (7, "", "")
    assert not node.holds


@pytest.mark.linux
@pytest.mark.parametrize("how", ["2>&-", "2>/dev/full"])
def test_invalid_executable_exits_126_without_a_usable_stderr(node: FakeNode, tmp_path: Path, how: str) -> None:
    program = tmp_path / "program"
    program.write_bytes(b"\x7fELF nonsense")
    program.chmod(0o755)
    with Started(node, *redirected(run_of((str(program),)), how)) as process:
        assert process.end() == (126, "", "")
    assert not node.holds


# ---- a signal between the grant and the command's beginning


def ran_nothing(node: FakeNode, process: Started, expected: int = 130) -> None:
    """Asserts that the command did not run, and that the lock was granted and released again."""
    code, stdout, stderr = process.end()
    assert (code, stdout, stderr.strip()) == (expected, "", "lockd: interrupted")
    assert node.state.last_token
    eventually(lambda: not node.holds)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_while_the_grant_is_in_flight_skips_the_command(node: FakeNode, number: signal.Signals) -> None:
    process_of_it: queue.SimpleQueue[subprocess.Popen[str]] = queue.SimpleQueue()
    node.after.append(lambda _context: process_of_it.get().send_signal(number))
    with Started(node, *lockd_run("echo ran")) as process:
        process_of_it.put(process.popen)
        ran_nothing(node, process, -number if number == signal.SIGINT else 130)


SIGNALLED_AT = """
import os, signal, sys

from lockd.cli import main

def look(frame, event, _):
    if (event, frame.f_code.co_qualname) == {place}:
        sys.setprofile(None)
        os.kill(os.getpid(), signal.SIGTERM)

sys.setprofile(look)
main()
"""


def signalled_at(event: str, function: str) -> tuple[str, ...]:
    """Runs a `lockd run` that signals itself when its main thread first enters or leaves a function."""
    return run_of(("echo", "ran"), code=SIGNALLED_AT.format(place=(event, function)))


@pytest.mark.parametrize(
    "place",
    [
        ("return", "Lock.acquire"),
        ("return", "Attempt.acquire"),
        ("call", "_Lock.on_lost"),
        ("return", "_Lock.on_lost"),
        ("call", "Child.start"),
    ],
    ids=" ".join,
)
def test_signal_between_grant_and_command_start_releases_the_lock(node: FakeNode, place: tuple[str, str]) -> None:
    with Started(node, *signalled_at(*place)) as process:
        ran_nothing(node, process)


def test_signal_during_command_startup_terminates_the_command(node: FakeNode) -> None:
    """The signal goes to the command, so the exit code is 128 + N although the command never ran."""
    with Started(node, *signalled_at("c_call", "Child.start")) as process:
        assert process.end() == (128 + signal.SIGTERM, "", "")
    assert not node.holds


# ---- an error of its own, while the command runs

RAISES = """
import sys, threading

from lockd.cli import main
from lockd.supervision.child import Child

def look(frame, event, _):
    if (event, frame.f_code.co_qualname) == ("call", "Child.poll"):
        sys.setprofile(None)
        raise RuntimeError("as the test asked")

kill = Child.kill
Child.kill = lambda child: threading.Timer(1.0, kill, (child,)).start()  # simulates a slow death
sys.setprofile(look)
main()
"""
REST_DIES_LATER = """
import os
def first_the_command(child, number=9):
    threading.Timer(0.5, os.kill, (child.pid, number)).start()
    threading.Timer(1.0, os.killpg, (child.pid, number)).start()
Child.kill = first_the_command
main()
"""


@pytest.mark.parametrize(
    ("script", "raises"),
    [(ENDLESS, RAISES), ("sleep 60 & wait", RAISES.removesuffix("main()\n") + REST_DIES_LATER)],
    ids=["the command", "what it started"],
)
def test_internal_error_ends_the_command_before_the_lock_is_released(node: FakeNode, script: str, raises: str) -> None:
    ran_at_the_release: list[list[psutil.Process]] = []

    def look(_context: object) -> None:
        children = psutil.Process(process.popen.pid).children(recursive=True)
        ran_at_the_release.append([each for each in children if is_alive(each.pid) and not is_watchdog(each)])

    node.before.extend([lambda _context: None, look])
    with Started(node, *run_of(("sh", "-c", script), code=raises)) as process:
        code, _, stderr = process.end()
    assert (code, stderr.splitlines()[-1]) == (1, "RuntimeError: as the test asked")
    assert ran_at_the_release == [[]]
    assert not node.holds


def test_failed_release_does_not_mask_an_internal_error(node: FakeNode) -> None:
    node.before.extend([lambda _context: None, Fail(grpc.StatusCode.PERMISSION_DENIED)])
    with Started(node, *run_of(("sh", "-c", ENDLESS), code=RAISES)) as process:
        code, _, stderr = process.end()
    assert (code, stderr.splitlines()[-1]) == (1, "RuntimeError: as the test asked")


# ---- a loss that is told late

TOLD_LATE = """
import os, select, sys

from lockd.cli import main

told = []

def look(frame, event, _):
    if (event, frame.f_code.co_qualname) == ("call", "_Lock.on_lost"):
        told.append(frame.f_locals["callback"])

sys.setprofile(look)
try:
    main()
finally:
    sys.setprofile(None)
    others = [os.pipe() for _ in range(20)]
    for each in told:
        each()
    print(len(told), select.select([end for end, _ in others], [], [], 0)[0])
"""


def test_late_lock_loss_notification_does_not_write_to_a_reused_file_descriptor(node: FakeNode) -> None:
    with Started(node, *run_of(("true",), code=TOLD_LATE)) as process:
        assert process.end() == (0, "1 []\n", "")
