"""Tests `lockd run`: exit codes, signals, the terminal, and what happens to the command when the lock is lost."""

import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from lockd_client import LockdClient
from lockd_client.proto import lockd_pb2
from tests.cli.command import NOWHERE, Process, Started, run
from tests.cli.running import ENDLESS, RENEWS_OFTEN, ended_by, is_alive, on_a_terminal, quoted, run_of, shell
from tests.cli.stacks import MAIN
from tests.client.fake_node import FakeNode
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually

STAMP = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"


def ended(node: FakeNode, *arguments: str, stdin: str = "", env: dict[str, str] | None = None) -> tuple[int, str, str]:
    """Runs `lockd run` to its end, and returns its exit code, stdout and stderr."""
    with Process(node, "run", *arguments, stdin=subprocess.PIPE, env=env) as process:
        stdout, stderr = process.popen.communicate(stdin, timeout=TIMEOUT_S)
        return process.popen.returncode, stdout, stderr


def starts(node: FakeNode, script: str, *options: str, trap: str = "") -> Process:
    """Starts a shell script under `lockd run`, and returns once the script has installed its trap."""
    trapped = f"trap {trap}; " if trap else ""
    with ExitStack() as ends:
        process = Process(node, "run", *options, "a", "--", "sh", "-c", f"{trapped}echo $$; {script}")
        ends.enter_context(process)
        assert process.line().strip().isdigit()
        ends.pop_all()
    return process


# ---- how it ends


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -TERM $$", 143), ("kill -KILL $$", 137)]
)
def test_the_commands_exit_code_is_passed_on(node: FakeNode, script: str, code: int) -> None:
    assert ended(node, "a", "--", "sh", "-c", script) == (code, "", "")
    assert not node.holds


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (("a",), 64, "Put `--` between"),
        (("--", "true"), 64, "run requires NAME"),
        (("a", "-n", "-w", "5", "--", "true"), 64, "cannot be combined"),
        (("a", "--ttl", "0", "--", "true"), 65, "--ttl must be more than 0"),
        (
            ("a", "--ttl", "10", "--grace", "6", "--", "true"),
            65,
            "--grace is 6s, but it must be at most half of the TTL of 10s",
        ),
        (("a", "--", "no-such-command"), 127, "no-such-command: not found"),
        (("a", "--", "/"), 127, "/: not found or not executable"),
    ],
)
def test_invalid_arguments_are_reported_before_the_lock_is_requested(
    node: FakeNode, arguments: tuple[str, ...], code: int, text: str
) -> None:
    result = run(node, "run", *arguments)  # These mistakes are caught before the fork, so no subprocess is needed.
    assert (result.exit_code, result.stdout) == (code, "")
    assert text in result.stderr
    assert not node.calls(lockd_pb2.LockRequest)


@pytest.mark.slow
def test_invalid_executable_exits_126_and_releases_the_lock(node: FakeNode, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_bytes(b"\x7fELF nonsense")
    program.chmod(0o755)
    code, _, stderr = ended(node, "a", "--", str(program))
    assert code == 126
    assert stderr == f"lockd: {program}: Exec format error. If it is a script, it must begin with a #! line\n"
    assert not node.holds


@pytest.mark.slow
def test_nonblocking_run_skips_the_command_if_the_lock_is_held(node: FakeNode) -> None:
    with LockdClient(port=node.port) as client:
        client.try_lock("a", ttl=0, owner="ann")
        code, stdout, stderr = ended(node, "-n", "a", "--", "echo", "ran")
        assert (code, stdout) == (1, "")
        assert "a is held by ann" in stderr
        assert ended(node, "-n", "-E", "9", "a", "--", "echo", "ran")[:2] == (9, "")
        assert ended(node, "-w", "0", "-E", "9", "a", "--", "echo", "ran")[:2] == (9, "")


@pytest.mark.slow
def test_run_skips_the_command_if_no_node_is_reachable(node: FakeNode) -> None:
    code, stdout, stderr = ended(node, "--timeout", "0.3", "a", "--", "echo", "ran", env={"LOCKD_ENDPOINTS": NOWHERE})
    assert (code, stdout) == (69, "")
    assert "no node answered" in stderr


@pytest.mark.slow
def test_run_waits_for_the_lock_by_default(node: FakeNode) -> None:
    with LockdClient(port=node.port) as client:
        held = client.try_lock("a", ttl=0)
        with Process(node, "run", "a", "--", "echo", "ran") as process:
            eventually(lambda: node.state.waiters)
            client.unlock(held.token)
            assert process.popen.communicate(timeout=TIMEOUT_S)[0] == "ran\n"
            assert process.popen.returncode == 0


# ---- what the command gets


@pytest.mark.slow
def test_command_gets_the_lock_name_and_fencing_token_in_its_environment(node: FakeNode) -> None:
    script = 'echo "$LOCKD_NAME $LOCKD_FENCE"; cat'
    assert ended(node, "a", "--", "sh", "-c", script, stdin="given") == (0, "a 1\ngiven", "")


@pytest.mark.slow
def test_run_passes_its_options_to_the_lock_request(node: FakeNode) -> None:
    ended(node, "-s", "a", "b", "--ttl", "20", "--owner", "ann", "--lock-delay", "3", "--", "true")
    (request,) = node.calls(lockd_pb2.LockRequest)
    assert [(want.name, want.mode) for want in request.wants] == [("a", lockd_pb2.SHARED), ("b", lockd_pb2.SHARED)]
    assert (request.ttl_ms, request.owner, request.reason, request.lock_delay_ms) == (20_000, "ann", "true", 3000)


@pytest.mark.slow
def test_lockd_run_passes_several_lock_names_in_one_environment_variable_with_one_per_line(node: FakeNode) -> None:
    assert ended(node, "a b", "c", "--", "sh", "-c", 'echo "$LOCKD_NAME"') == (0, "a b\nc\n", "")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_command_under_lockd_run_inherits_no_extra_ignored_or_blocked_signals(node: FakeNode) -> None:
    """The command inherits only the signal settings that `lockd run` itself inherited."""
    looks = ("grep", "^Sig[IB]", "/proc/self/status")
    assert ended(node, "a", "--", *looks)[1] == subprocess.run(looks, capture_output=True, text=True).stdout


# ---- signals


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1])
def test_signals_are_forwarded_to_the_command_and_its_children(node: FakeNode, number: signal.Signals) -> None:
    with starts(node, f"sh -c 'echo; {ENDLESS}'; exit 3") as process:
        assert process.line() == "\n"  # before it runs, the inner shell is a copy of the outer one, and loses signals
        process.popen.send_signal(number)
        assert process.popen.wait(TIMEOUT_S) == ended_by(number)
        eventually(lambda: not node.holds)


@pytest.mark.slow
def test_command_that_handles_a_signal_keeps_its_exit_code(node: FakeNode) -> None:
    with starts(node, ENDLESS, trap="'exit 5' TERM") as process:
        process.popen.send_signal(signal.SIGTERM)
        assert process.popen.wait(TIMEOUT_S) == 5


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_interrupted_wait_leaves_the_queue_and_skips_the_command(node: FakeNode, number: signal.Signals) -> None:
    with LockdClient(port=node.port) as client:
        client.try_lock("a", ttl=0)
        with Process(node, "run", "a", "--", "echo", "ran") as process:
            eventually(lambda: node.state.waiters)
            process.popen.send_signal(number)
            stdout, stderr = process.popen.communicate(timeout=TIMEOUT_S)
            code = -number if number == signal.SIGINT else 130
            assert (process.popen.returncode, stdout, stderr.strip()) == (code, "", "lockd: interrupted")
        eventually(lambda: not node.state.waiters)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not end the children of what is killed")
def test_the_command_does_not_outlive_lockd_run(node: FakeNode) -> None:
    with Process(node, "run", "a", "--", "sh", "-c", f"trap '' TERM HUP; echo $$; {ENDLESS}") as process:
        command = int(process.line())
        process.popen.kill()
        eventually(lambda: not is_alive(command))


# ---- the loss of the lock


@pytest.mark.slow
def test_command_gets_sigterm_then_sigkill_if_renewal_fails(node: FakeNode, tmp_path: Path) -> None:
    told = tmp_path / "told"
    script = f"trap 'echo told > {told}' TERM; sh -c 'trap \"\" TERM; echo $$; {ENDLESS}' & {ENDLESS}"
    with Process(node, "run", "--ttl", "2", "--timeout", "3", "a", "--", "sh", "-c", script) as process:
        below = int(process.line())
        node.stop()
        assert process.popen.wait(TIMEOUT_S) == 75
        said = process.popen.communicate()[1]
        assert re.search(rf"lockd: {STAMP}: a could not be renewed and expires in [\d.]+s: sending SIGTERM to sh", said)
        assert re.search(rf"lockd: {STAMP}: a was lost because it could not be renewed; sh was killed\. ", said)
        assert re.search(rf"No renewal succeeded for [\d.]+ s, and the TTL is 2 s\. Tried \S+:{node.port}\. ", said)
        assert told.read_text() == "told\n"
        eventually(lambda: not is_alive(below))


@pytest.mark.slow
def test_failed_renewal_exits_75_even_if_the_command_exits_cleanly(node: FakeNode) -> None:
    with starts(node, ENDLESS, "--ttl", "2", "--grace", "1", "--timeout", "3", trap="'exit 0' TERM") as process:
        node.stop()
        assert process.popen.wait(TIMEOUT_S) == 75
        assert "sh was terminated because a could not be renewed" in process.popen.communicate()[1]


@pytest.mark.slow
def test_children_of_the_command_do_not_outlive_the_lock(node: FakeNode) -> None:
    """The command exits on SIGTERM, but its child ignores the signal."""
    script = f"sh -c 'trap \"\" TERM; echo $$; {ENDLESS}' & trap 'exit 0' TERM; {ENDLESS}"
    options = ("--ttl", "2", "--grace", "1", "--timeout", "3")
    with Process(node, "run", *options, "a", "--", "sh", "-c", script) as process:
        below = int(process.line())
        node.stop()
        assert process.popen.wait(TIMEOUT_S) == 75
        eventually(lambda: not is_alive(below))


@pytest.mark.slow
def test_exit_code_is_passed_on_when_sigchld_is_ignored(node: FakeNode) -> None:
    ignoring = (
        "import os, signal, sys; signal.signal(signal.SIGCHLD, signal.SIG_IGN); os.execv(sys.argv[1], sys.argv[1:])"
    )
    arguments = [sys.executable, "-c", ignoring, *lockd_run("exit 7")]
    with Started(node, *arguments) as process:
        assert process.end()[0] == 7


@pytest.mark.slow
def test_broken_lock_kills_the_command_at_once(node: FakeNode) -> None:
    command = ("sh", "-c", f"trap '' TERM; echo; {ENDLESS}")
    with Started(node, *run_of(command, "--ttl", str(LONG_TTL_S), code=RENEWS_OFTEN)) as process:
        process.line()
        token = node.holds["a"].token
        node.state.events.append(
            lockd_pb2.Event(
                revision=1,
                kind=lockd_pb2.EVENT_BROKEN,
                wants=[lockd_pb2.Want(name="a")],
                clock_ms=node.clock_ms - 65_000,
                token=token,
                reason="its host\nis gone",
                by="ann@web1:7",
            )
        )
        node.lose(token)
        assert process.popen.wait(TIMEOUT_S) == 75
        how = r"the lock a was broken by ann@web1:7 1m05s ago: its host\\nis gone"
        assert re.fullmatch(rf"lockd: {STAMP}: {how}; sh was killed\n", process.popen.communicate()[1])


@pytest.mark.slow
def test_run_exits_75_if_lock_loss_is_detected_after_the_command_ends(node: FakeNode) -> None:
    with Process(node, "run", "a", "--", "sh", "-c", "echo $$; read line", stdin=subprocess.PIPE) as process:
        process.line()
        node.lose(node.holds["a"].token)
        _, stderr = process.popen.communicate("\n", timeout=TIMEOUT_S)
        assert process.popen.returncode == 75
        assert re.fullmatch(rf"lockd: {STAMP}: the lock a was lost, before sh exited\. A node said .*\n", stderr)


# ---- the terminal


def lockd_run(script: str) -> tuple[str, ...]:
    return (sys.executable, "-c", MAIN, "run", "a", "--", "sh", "-c", script)


@pytest.mark.slow
def test_command_under_lockd_run_can_read_from_the_terminal(node: FakeNode) -> None:
    with on_a_terminal(node, *lockd_run('echo ready; read x; echo "got $x"')) as terminal:
        terminal.sees("ready")
        terminal.type("hello\n")
        terminal.sees("got hello")
        assert terminal.ends_with() == 0


@pytest.mark.slow
def test_ctrl_c_ends_the_command_under_lockd_run(node: FakeNode) -> None:
    with on_a_terminal(node, *lockd_run(f"echo ready; {ENDLESS}")) as terminal:
        terminal.sees("ready")
        terminal.type("\x03")
        assert terminal.ends_with() == -signal.SIGINT
    eventually(lambda: not node.holds)


def test_ctrl_z_suspends_the_command_and_fg_resumes_it(node: FakeNode) -> None:
    with shell(node) as terminal:
        terminal.type(quoted(lockd_run('echo re"ad"y; read x; echo "g"ot $x')) + "\n")
        terminal.sees("ready")
        terminal.type("\x1a")
        terminal.sees("Stopped")
        terminal.type("fg\n")
        terminal.sees("fg")
        terminal.type("hello\n")
        terminal.sees("got hello")
    eventually(lambda: not node.holds)


@pytest.mark.slow
def test_command_in_a_pipeline_can_read_from_the_terminal(node: FakeNode) -> None:
    with shell(node) as terminal:
        terminal.type(quoted(lockd_run('read x; echo "g"ot $x')) + ' | cat; echo do"ne"\n')
        eventually(lambda: node.holds)
        terminal.type("hello\n")
        terminal.sees("got hello")
        terminal.sees("done")
