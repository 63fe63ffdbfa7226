"""Tests that `lockd run` records only finished work, and that Ctrl-C stops the script that called it."""

import os
import signal
from itertools import product

import psutil
import pytest

from lockd.supervision.witness import STOPPING
from tests.cli.command import FOLDERS
from tests.cli.running import ENDLESS, on_a_terminal
from tests.cli.shell import finish
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long

pytestmark = pytest.mark.slow

TIDY = f"ulimit -c 0; trap 'exit 0' TERM INT HUP QUIT XCPU USR1; echo $$; {ENDLESS}"
"""This command prints its process ID, and exits with 0 when it is told to stop."""
ONCE = "lockd run index --once v1"


def start(sh, script, line=f"exec {ONCE}", setup=""):
    """Runs a script under `lockd run`, and returns that process and the first line of its output."""
    (sh.folder / "job").write_text(script)
    process = sh.start(f"{line} -- sh job", setup)
    return process, process.stdout.readline()


def is_done(client):
    return client.run_record("index", "v1").succeeded


def witness_of(run):
    return eventually(lambda: [each for each in run.children() if each.name().startswith("witness")])[0]


SLOW_STOPS = [each if each == signal.SIGTERM else pytest.param(each, marks=pytest.mark.slow) for each in STOPPING]


@pytest.mark.parametrize("number", SLOW_STOPS, ids=lambda number: number.name)
@pytest.mark.parametrize("target", ["lockd run", "the command's group"])
def test_command_that_exits_0_after_a_stopping_signal_is_not_recorded(sh, lockd_client, number, target):
    process, pid = start(sh, TIDY)
    os.kill(process.pid if target == "lockd run" else -int(pid), number)
    code, _, stderr = finish(process)
    assert code == (-number if number == signal.SIGINT else 128 + number)
    assert f"sh exited with 0 after {number.name}, so index (key v1) is not recorded as done" in stderr
    assert not is_done(lockd_client)


@pytest.mark.parametrize("target", ["lockd run", "the command's group"])
def test_command_that_exits_0_after_a_checkpoint_signal_is_not_recorded(sh, lockd_client, target):
    process, pid = start(sh, TIDY)
    os.kill(process.pid if target == "lockd run" else -int(pid), signal.SIGUSR1)
    code, _, stderr = finish(process)
    assert code == 128 + signal.SIGUSR1
    assert "sh exited with 0 after SIGUSR1, so index (key v1) is not recorded as done" in stderr
    assert not is_done(lockd_client)


def test_work_that_signals_its_own_group_or_sees_its_window_resized_is_recorded(sh, lockd_client):
    process, _ = start(sh, f"trap : USR1; kill -USR1 0; trap 'exit 0' WINCH; echo; {ENDLESS}")
    process.send_signal(signal.SIGWINCH)
    assert finish(process)[0] == 0
    assert is_done(lockd_client)


def test_command_that_exits_0_after_the_signal_of_when_asked_is_not_recorded(sh, lockd_client):
    process, _ = start(sh, TIDY, f"exec {ONCE} --when-asked USR1")
    lockd_client.ask("index", reason="deploy")
    assert finish(process)[0] == 128 + signal.SIGUSR1
    assert not is_done(lockd_client)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1], ids=lambda number: number.name)
def test_trust_exit_code_records_a_command_that_exits_0_after_a_signal(sh, lockd_client, number):
    process, _ = start(sh, TIDY, f"exec {ONCE} --trust-exit-code")
    process.send_signal(number)
    assert finish(process)[0] == 0
    assert is_done(lockd_client)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1], ids=lambda number: number.name)
def test_run_without_a_record_keeps_exit_code_0_after_a_signal(sh, number):
    process, _ = start(sh, TIDY, "exec lockd run index")
    process.send_signal(number)
    code, _, stderr = finish(process)
    assert code == 0
    assert "lockd" not in stderr


def test_sighup_under_nohup_does_not_keep_a_run_from_being_recorded(sh, lockd_client):
    process, pid = start(sh, "echo $$; await end", f"exec nohup {ONCE}")
    for target in process.pid, -int(pid):
        os.kill(target, signal.SIGHUP)
    (sh.folder / "end").touch()
    assert finish(process)[0] == 0
    assert is_done(lockd_client)


@pytest.mark.linux
@pytest.mark.parametrize("fate", [signal.SIGCONT, signal.SIGSTOP], ids=["runs", "lags"])
def test_signal_to_all_processes_during_the_wait_does_not_count_against_the_run(sh, lockd_client, fate):
    """A stopped witness stands for one that a busy machine has not scheduled by the time that the command starts."""
    with lockd_client.lock("index"):
        process = sh.start(f"exec {ONCE} -- true")
        eventually(lambda: lockd_client.get("index").waiters)
        run = psutil.Process(process.pid)
        everyone, witness = [run, *run.children(recursive=True)], witness_of(run)
        witness.send_signal(fate)
        if fate == signal.SIGSTOP:
            eventually(lambda: witness.status() == psutil.STATUS_STOPPED)
        for each in everyone:
            each.send_signal(signal.SIGXCPU)
    assert finish(process) == (0, "", "")
    assert is_done(lockd_client)


@pytest.mark.linux
def test_command_does_not_start_if_its_witness_was_killed_during_the_wait(sh, lockd_client):
    with lockd_client.lock("index"):
        process = sh.start(f"exec {ONCE} -- echo ran")
        eventually(lambda: lockd_client.get("index").waiters)
        witness_of(psutil.Process(process.pid)).kill()
    assert finish(process)[:2] == (137, "")
    assert not is_done(lockd_client)


@pytest.mark.linux
def test_work_is_killed_with_its_witness(sh, lockd_client):
    process, _ = start(sh, TIDY)
    witness_of(psutil.Process(process.pid)).kill()
    code, _, stderr = finish(process)
    assert (code, stderr.endswith("the witness of sh was killed, so sh was killed too\n")) == (137, True)
    assert not is_done(lockd_client)
    assert not lockd_client.is_locked("index")


@pytest.mark.linux
def test_work_that_exits_0_before_the_death_of_its_witness_is_noticed_is_not_recorded(sh, lockd_client):
    process, pid = start(sh, TIDY)
    run = psutil.Process(process.pid)
    witness = witness_of(run)
    run.suspend()
    witness.kill()
    os.killpg(int(pid), signal.SIGTERM)
    eventually(lambda: not psutil.pid_exists(int(pid)))
    run.resume()
    assert finish(process)[0] == 137
    assert not is_done(lockd_client)


@pytest.mark.linux
def test_work_with_a_trusted_exit_code_outlives_its_witness(sh, lockd_client):
    process, _ = start(sh, "echo started; await end", f"exec {ONCE} --trust-exit-code")
    witness = witness_of(psutil.Process(process.pid))
    witness.kill()
    eventually(lambda: not witness.is_running())
    (sh.folder / "end").touch()
    assert finish(process) == (0, "", "")
    assert is_done(lockd_client)


SIGNALS_NEW_PROCESSES = """
import os, resource, signal

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
os.register_at_fork(after_in_child=lambda: os.kill(os.getpid(), signal.SIGXCPU))
"""


def test_signal_that_reaches_the_helpers_as_they_start_does_not_count_against_the_run(sh, lockd_client):
    assert finish(sh.start(f"exec {ONCE} -- echo ran", SIGNALS_NEW_PROCESSES)) == (0, "ran\n", "")
    assert is_done(lockd_client)


@pytest.mark.linux
def test_signal_after_the_start_counts_although_the_witness_lags(sh, lockd_client):
    process, pid = start(sh, TIDY)
    witness = witness_of(psutil.Process(process.pid))
    witness.suspend()
    eventually(lambda: witness.status() == psutil.STATUS_STOPPED)
    os.killpg(int(pid), signal.SIGTERM)
    assert finish(process)[0] == 128 + signal.SIGTERM
    assert not is_done(lockd_client)


@pytest.mark.linux
@pytest.mark.parametrize(("end", "code"), [("exit 3", 3), pytest.param("kill -9 $$", 137, marks=pytest.mark.slow)])
def test_run_whose_background_process_fails_is_not_recorded(sh, lockd_client, end, code):
    process, _ = start(sh, f"sh -c 'await end; {end}' & echo")
    assert "is held until" in process.stderr.readline()
    (sh.folder / "end").touch()
    assert finish(process)[0] == code
    assert not is_done(lockd_client)


@pytest.mark.parametrize(
    "script",
    [
        "sleep 600 & trap 'kill $!' EXIT",
        "sleep 600 & trap 'exit 0' TERM; trap 'kill 0' EXIT",
        "setsid --fork sh -c 'sleep 0.2; exit 1'; sleep 0.5 &",
    ],
    ids=["kill $!", "kill 0", "a daemon fails"],
)
def test_run_is_recorded_although_a_helper_of_its_script_fails(sh, lockd_client, script):
    process, _ = start(sh, f"{script}\nsleep 0.1; echo")
    assert finish(process)[0] == 0
    assert is_done(lockd_client)


@pytest.mark.linux
def test_run_waits_for_background_work_in_a_pid_namespace_with_a_foreign_proc(sh, lockd_client):
    unshare = "unshare --map-root-user --pid --fork"
    if sh.run(f"{unshare} true")[0]:
        pytest.skip("this user cannot create namespaces")
    process, _ = start(sh, "(await end; touch finished) & echo", f"exec {unshare} {ONCE}")
    assert "is held until" in process.stderr.readline()
    (sh.folder / "end").touch()
    assert finish(process)[0] == 0
    assert (sh.folder / "finished").exists()
    assert is_done(lockd_client)


# ---- work without retries


@pytest.mark.parametrize(("target", "is_final"), [("lockd run", False), ("the command's group", True)])
def test_stopped_work_is_repeated_only_if_the_signal_reached_lockd_run(sh, lockd_client, target, is_final):
    process, pid = start(sh, TIDY, f"exec {ONCE} --no-retry")
    os.kill(process.pid if target == "lockd run" else -int(pid), signal.SIGTERM)
    assert finish(process)[0] == 128 + signal.SIGTERM
    assert lockd_client.run_record("index", "v1").is_final == is_final


def customized(code, option="--no-retry"):
    """Returns the arguments of `start()` for a `lockd run` that first executes some Python code."""
    return f"exec {ONCE} {option} --ttl 1h", code


def test_work_is_repeated_if_a_shutdown_reaches_it_before_lockd_run(sh, lockd_client):
    process, pid = start(sh, TIDY, *customized("from lockd.run import signals; signals.SPREAD_S = 600"))
    os.killpg(int(pid), signal.SIGTERM)
    next(line for line in process.stderr if "not recorded as done" in line)
    process.terminate()
    finish(process)
    record = lockd_client.run_record("index", "v1")
    assert record.failure == "stopped"
    assert not record.is_final


LONG_OUTAGE = """
import time
from lockd_client import LockdClient, Unavailable

record, monotonic, minutes = LockdClient.record_failure, time.monotonic, []
time.monotonic = lambda: monotonic() + 60 * len(minutes)

def record_after_outage(*arguments, **keywords):
    if len(minutes) == {minutes}:
        return record(*arguments, **keywords)
    minutes.append(1)
    print("down", flush=True)
    raise Unavailable

LockdClient.record_failure = record_after_outage
"""
"""This makes each of the first tries to record a failure seem to time out after a minute."""


def test_final_failure_is_recorded_after_an_outage_of_several_minutes(sh, lockd_client):
    process, _ = start(sh, "exit 3", *customized(LONG_OUTAGE.format(minutes=3)))
    assert finish(process)[0] == 3
    assert lockd_client.run_record("index", "v1").is_final


def test_signal_ends_a_long_wait_to_record_a_failure(sh):
    process, _ = start(sh, "exit 3", *customized(LONG_OUTAGE.format(minutes=None)))
    process.terminate()
    code, _, stderr = finish(process)
    assert code == 3
    assert "may run again: a signal ended the wait for the cluster" in stderr


ENDLESS_OUTAGE = """
from lockd_client import LockdClient, Unavailable

def fail(client, *arguments, **keywords):
    print("down", flush=True)
    if {ends_lease}:
        with client._transport.locked_engine() as engine:
            for lease in list(engine.leases):
                engine.leases.lose(lease)
    raise Unavailable

LockdClient.record_failure = fail
"""


@pytest.mark.parametrize("option", ["", "--no-retry"])
def test_exit_code_is_kept_if_the_lease_ends_while_the_failure_is_being_recorded(sh, option):
    process, _ = start(sh, "exit 3", *customized(ENDLESS_OUTAGE.format(ends_lease=True), option))
    code, _, stderr = finish(process)
    assert code == 3
    assert "was not released, and will expire" in stderr
    assert "before sh exited" not in stderr


def test_first_signal_ends_the_wait_to_record_a_failure_that_is_not_final(sh):
    process, _ = start(sh, "exit 3", *customized(ENDLESS_OUTAGE.format(ends_lease=False), option=""))
    process.terminate()
    assert finish(process)[0] == 3


HANGING_CALLS = """
import time
from lockd.run import signals
from lockd_client import Lock, LockdClient

def hang(*arguments, **keywords):
    print("down", flush=True)
    while True:
        time.sleep(0.1)

signals.RECORDING_PROTECTED_S = 1
{method} = hang
"""


@pytest.mark.parametrize(
    ("script", "option", "method", "expected"),
    [
        pytest.param("exit 0", "", "Lock.release", 75, id="success"),
        pytest.param("exit 3", "--no-retry", "LockdClient.record_failure", 3, id="final failure"),
        pytest.param(TIDY, "--trust-exit-code", "Lock.release", 75, id="signal before the command exits"),
    ],
)
def test_early_signal_ends_the_wait_to_record_an_outcome_after_a_delay(sh, script, option, method, expected):
    process, _ = start(sh, script, *customized(HANGING_CALLS.format(method=method), option))
    process.terminate()
    code, _, stderr = finish(process)
    assert code == expected
    assert "may run again: a signal ended the wait for the cluster" in stderr


# ---- an upgrade during the run

REFUSES_IMPORTS = """
import os, sys

class Replaced:
    def find_spec(self, name, *_):
        if os.path.exists("replaced") and name.partition(".")[0] not in sys.stdlib_module_names:
            os.write(2, f"late import of {name}".encode())
            raise ImportError(name)

sys.meta_path.insert(0, Replaced())
"""


@pytest.mark.parametrize(
    ("end", "code"), [("succeeds", 0), ("fails", 3), ("is broken", 75), ("is done", 0), ("times out", 1)]
)
def test_run_imports_nothing_after_its_wait_has_begun(sh, lockd_server, lockd_client, end, code):
    """Several endpoints make it store the cluster's ID, which needs further modules."""
    (sh.folder / "sitecustomize.py").write_text(REFUSES_IMPORTS)
    endpoints = f"{lockd_server.endpoint},{lockd_server.endpoint.replace('127.0.0.1', 'localhost')}"
    command = {"fails": "exit 3", "is broken": "echo; exec sleep 600"}.get(end, "true")
    first = lockd_client.run_lock("index", key="v1", ttl=3600)
    first.acquire()
    variables = f"PYTHONPATH=.:{FOLDERS} LOCKD_ENDPOINTS={endpoints}"
    process = sh.start(f"exec env {variables} {ONCE} --ttl 1h --wait 10m -- sh -c '{command}'")
    lockd_server.until_waiting("index")
    (sh.folder / "replaced").touch()
    if end == "times out":
        lockd_server.advance(601)
    else:
        first.release(succeeded=end == "is done")
    if end == "is broken":
        process.stdout.readline()
        lockd_client.break_hold(lockd_client.holders("index")[0].token, reason="stuck", stop_within=10)
    found, _, stderr = finish(process)
    assert found == code, stderr
    assert "late import" not in stderr


# ---- Ctrl-C


STEPS = {
    "running": f"lockd run a -- sh -c 'echo ready; {ENDLESS}'",
    "handles it": f"lockd run a -- sh -c 'trap \"exit 1\" INT; echo ready; {ENDLESS}'",
    "nested": f"lockd run a -- lockd run b -- sh -c 'echo ready; {ENDLESS}'",
    "pipeline": f"echo | lockd run a -- sh -c 'echo ready; {ENDLESS}'",
    "waiting": "lockd lock a --reason ready >/dev/null 2>&1; lockd run a -- true",
}


# bash is the stricter caller: it stops only if it gets the signal and its command also dies of it.
@pytest.mark.parametrize(("shell", "step"), mostly_long(product(["bash", "sh"], STEPS), in_gate=len(STEPS) + 1))
def test_ctrl_c_stops_the_script_that_called_lockd_run(sh, lockd_server, shell, step):
    script = f"PATH={sh.folder}/bin:$PATH; {STEPS[step]}; touch {sh.folder}/next"
    with on_a_terminal(lockd_server, shell, "-c", script) as terminal:
        terminal.sees("ready")
        terminal.type("\x03")
        assert terminal.ends_with() == -signal.SIGINT
    assert not (sh.folder / "next").exists()


def test_script_goes_on_if_its_command_handles_ctrl_c_and_succeeds(sh, lockd_server):
    step = f"{sh.folder}/bin/lockd run a -- sh -c 'trap \"exit 0\" INT; echo ready; {ENDLESS}'"
    with on_a_terminal(lockd_server, "bash", "-c", f"{step}; exit 7") as terminal:
        terminal.sees("ready")
        terminal.type("\x03")
        assert terminal.ends_with() == 7


@pytest.mark.parametrize("inner", ["", "lockd run inner --"], ids=["directly", "below a nested run"])
def test_command_that_exits_0_after_ctrl_c_is_not_recorded(sh, lockd_server, lockd_client, inner):
    (sh.folder / "job").write_text(f"trap 'exit 0' INT; echo ready; {ENDLESS}")
    script = f"PATH={sh.folder}/bin:$PATH; exec {ONCE} --no-retry -- {inner} sh {sh.folder}/job"
    with on_a_terminal(lockd_server, "sh", "-c", script) as terminal:
        terminal.sees("ready")
        terminal.type("\x03")
        assert terminal.ends_with() == -signal.SIGINT
    assert not is_done(lockd_client)
    assert not lockd_client.run_record("index", "v1").is_final
