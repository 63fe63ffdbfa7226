"""Tests the input and output of the commands that jobs run, and that none of their processes is left behind."""

import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import psutil
import pytest

from lockd.supervision.witness import STOPPING
from lockd.workflows import subprocesses
from lockd.workflows.steps import Failed, Stopped, TryAgain
from tests.cli.running import ENDLESS, is_alive
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.processes import kill_all

wait = threading.Event().wait
SLEEPERS = "sleep 1000 & setsid sleep 1000 & echo $! > {}; "


def run(script: str, pause=wait, **environment: str | None) -> subprocesses.CommandResult:
    return subprocesses.run(["sh", "-c", script], '{"type": "new"}', environment, pause, lambda: TIMEOUT_S)


def set_background_wait(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    program = subprocesses._SUPERVISOR.replace("main()", f"main.__globals__['BACKGROUND_WAIT_S'] = {seconds}; main()")
    monkeypatch.setattr(subprocesses, "_SUPERVISOR", program)


def gone(file: Path) -> bool:
    return not psutil.pid_exists(int(file.read_text()))


@pytest.mark.slow
def test_subprocess_gets_its_input_and_returns_its_exit_status_stdout_and_stderr():
    ended = run("cat; echo $EVENT >&2; exit 3", EVENT="é")
    assert ended == subprocesses.CommandResult(3, '{"type": "new"}', "é\n")


@pytest.mark.slow
def test_long_subprocess_output_is_truncated_to_its_last_64_kib():
    ended = run("seq 100000; exec >&-; sleep 0.1")
    assert (len(ended.stdout), ended.stdout[-7:], ended.status) == (64 * 1024, "100000\n", 0)


@pytest.mark.slow
def test_command_succeeds_without_reading_its_large_input():
    ended = subprocesses.run(["true"], "x" * 1_000_000, {}, wait)
    assert ended.status == 0


@pytest.mark.slow
def test_killed_command_has_the_negative_signal_number_as_status():
    assert run("kill -9 $$").status == -9


@pytest.mark.slow
def test_job_subprocess_with_a_missing_executable_fails_with_the_os_error():
    with pytest.raises(Failed, match="/no/such cannot be started: No such file or directory"):
        subprocesses.run(["/no/such"], "", {}, wait)


@pytest.mark.slow
def test_background_children_of_a_job_subprocess_are_killed_when_it_exits(tmp_path, monkeypatch):
    set_background_wait(monkeypatch, 0)
    assert run(SLEEPERS.format(tmp_path / "pid") + "echo done").stdout == "done\n"
    assert gone(tmp_path / "pid")


@pytest.mark.slow
def test_stopping_a_job_terminates_its_subprocess(tmp_path):
    def pause(seconds: float) -> None:
        if (tmp_path / "pid").exists() and (tmp_path / "pid").read_text():
            raise Stopped
        wait(seconds)

    with pytest.raises(Stopped):
        run(SLEEPERS.format(tmp_path / "pid") + "wait", pause)
    assert gone(tmp_path / "pid")


@pytest.mark.slow
@pytest.mark.parametrize(
    "end", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.slow)], ids=["killed", "paused"]
)
def test_subprocess_of_a_job_is_terminated_if_the_workflow_service_is_killed_or_paused(tmp_path, end):
    """A paused service loses its locks, so another one may have started the same job."""
    program = f"""
import time
from lockd.workflows import subprocesses
subprocesses.run(["sh", "-c", {SLEEPERS.format(tmp_path / "pid") + "wait"!r}], "", {{}}, time.sleep)
"""
    service = subprocess.Popen([sys.executable, "-c", program], cwd=os.getcwd())
    try:
        eventually(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
        assert not gone(tmp_path / "pid")
        service.send_signal(end)
        eventually(lambda: gone(tmp_path / "pid"))
    finally:
        service.kill()
        service.wait()


def test_job_subprocess_is_not_started_if_its_lease_has_expired(tmp_path):
    with pytest.raises(TryAgain, match="paused or could not reach lockd"):
        subprocesses.run(["sh", "-c", f": > {tmp_path}/ran"], "", {}, wait, lambda: 0.0)
    assert not (tmp_path / "ran").exists()


@pytest.mark.slow
@pytest.mark.parametrize("on_sigterm", ["", "exit 0"], ids=["ignores SIGTERM", "exits with 0"])
def test_job_subprocess_is_stopped_and_retried_if_its_lease_is_not_renewed(tmp_path, monkeypatch, on_sigterm):
    """The stop timeout is made endless, so that only the lease's deadline can cause SIGKILL."""
    patient = subprocesses._SUPERVISOR.replace("main()", "main.__globals__['STOP_TIMEOUT_S'] = 1e9; main()")
    monkeypatch.setattr(subprocesses, "_SUPERVISOR", patient)
    command = ["sh", "-c", f"trap '{on_sigterm}' TERM; sleep 1000 & wait"]
    expiry = time.monotonic() + 2
    with pytest.raises(TryAgain, match="paused or could not reach lockd"):
        subprocesses.run(command, "", {}, wait, lambda: expiry - time.monotonic())


@pytest.mark.slow
def test_job_subprocess_keeps_running_while_its_lease_is_renewed_and_the_jobs_thread_is_blocked(tmp_path):
    def blocked(_seconds):
        eventually((tmp_path / "done").exists)

    script = f"sleep {subprocesses.KEEPALIVE_TIMEOUT_S}; : > {tmp_path}/done"
    assert subprocesses.run(["sh", "-c", script], "", {}, blocked).status == 0


@pytest.mark.slow
@pytest.mark.linux
def test_job_subprocess_in_another_process_group_is_killed_if_its_supervisor_dies(tmp_path):
    script = f"set -m; sleep 1000 & echo $! > {tmp_path}/pid; kill -9 $PPID; wait"
    with pytest.raises(Failed, match="killed from outside"):
        subprocesses.run(["bash", "-c", script], "", {}, wait)
    eventually(lambda: not is_alive(int((tmp_path / "pid").read_text())))


@pytest.mark.slow
def test_job_subprocess_that_ends_its_own_helpers_with_kill_0_succeeds():
    assert run("sleep 1000 & trap 'exit 0' TERM; kill 0").status == 0


@pytest.mark.parametrize("number", sorted(STOPPING), ids=lambda number: number.name)
@pytest.mark.parametrize("target", ["supervisor", "group"])
@pytest.mark.slow
def test_job_subprocess_that_exits_with_0_after_a_stopping_signal_does_not_succeed(tmp_path, number, target):
    """It is retried only if its supervisor got the signal, as when systemd stops the whole service."""
    file, sent = tmp_path / "pid", list[int]()

    def pause(seconds: float) -> None:
        if not sent and file.exists() and file.read_text():
            command = psutil.Process(int(file.read_text()))
            sent.append(number)
            os.kill(command.parents()[1].pid if target == "supervisor" else -command.pid, number)
        wait(seconds)

    script = f"ulimit -c 0; trap 'exit 0' TERM INT HUP QUIT XCPU; echo $$ > {file}; {ENDLESS}"
    if target == "group":
        assert run(script, pause).status == -number
    else:
        with pytest.raises(TryAgain, match=f"was stopped, because it received {number.name}"):
            run(script, pause)


@pytest.mark.slow
def test_job_subprocess_goes_on_after_a_signal_to_its_group_that_does_not_mean_stop():
    assert run("trap '' USR1; sh -c 'kill -USR1 0'; sleep 1").status == 0


@pytest.mark.slow
def test_job_subprocess_whose_child_runs_kill_0_fails_with_its_output():
    ended = run("echo sent; sh -c 'kill 0'; sleep 1000")
    assert ended.status == -signal.SIGTERM
    assert ended.stdout == "sent\n"


@pytest.mark.slow
@pytest.mark.linux
def test_background_work_that_does_not_end_in_time_is_named_in_the_result(monkeypatch):
    set_background_wait(monkeypatch, 0)
    (leftover,) = run("sleep 1000 &").killed_work
    assert leftover.startswith("`sleep 1000` (pid ")


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("status", [0, 3])
def test_background_work_is_waited_for_but_a_daemon_is_not(monkeypatch, status):
    set_background_wait(monkeypatch, 1e9)
    ended = run(f"setsid sleep 1000 & (while [ -e /proc/$$ ]; do sleep 0.1; done; sleep 1; echo late; exit {status}) &")
    assert ended.stdout == "late\n"
    failure = ended.background_failure
    assert (failure and (failure.name, failure.status)) == (("sh", 3) if status else None)
    assert ended.killed_work == ()
    assert len(ended.killed_daemons) == 1


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize(
    "script",
    [
        "(trap 'sleep 0.5; exit 143' TERM; touch up; while :; do sleep 0.05; done) & {stop}; wait",
        "exec 2> >(grep -v noise || true); true",
    ],
    ids=["stop it", "let it exit with 0"],
)
def test_advice_for_a_helper_that_fails_makes_the_command_succeed(monkeypatch, tmp_path, script):
    set_background_wait(monkeypatch, 1e9)
    monkeypatch.chdir(tmp_path)
    script = script.format(stop="until [ -e up ]; do sleep 0.05; done; kill $!")
    ended = subprocesses.run(["bash", "-c", script], "", {}, wait, lambda: TIMEOUT_S)
    assert ended.status == 0
    assert ended.background_problem() is None


@pytest.mark.slow
@pytest.mark.linux
def test_background_work_of_a_failed_command_is_not_waited_for(monkeypatch):
    set_background_wait(monkeypatch, 1e9)
    assert len(run("sleep 1000 & exit 1").killed_work) == 1


@pytest.mark.slow
def test_time_limit_covers_background_work(monkeypatch):
    set_background_wait(monkeypatch, 1e9)
    assert subprocesses.run(["sh", "-c", "sleep 1000 &"], "", {}, wait, lambda: TIMEOUT_S, time_limit=0.5).has_timed_out


@pytest.mark.slow
def test_command_is_retried_if_its_lease_ends_during_its_background_work(monkeypatch):
    set_background_wait(monkeypatch, 1e9)
    expiry = time.monotonic() + 2
    with pytest.raises(TryAgain, match="paused or could not reach lockd"):
        subprocesses.run(["sh", "-c", "sleep 1000 &"], "", {}, wait, lambda: expiry - time.monotonic())


@pytest.mark.slow
def test_output_of_any_command_shows_no_secret_of_the_environment(monkeypatch):
    monkeypatch.setenv("LOCKD_TOKEN", "Z" * 40)
    assert run("echo $LOCKD_TOKEN").stdout == "***\n"


@pytest.mark.slow
def test_variable_whose_value_is_none_is_removed_from_a_job_subprocess(monkeypatch):
    monkeypatch.setenv("SECRET", "inherited")
    assert run("echo ${SECRET-unset}", SECRET=None).stdout == "unset\n"


@pytest.mark.linux
@pytest.mark.parametrize("victims", [["supervisor"], ["supervisor", "watchdog"]], ids=" and ".join)
@pytest.mark.slow
def test_work_of_a_job_subprocess_has_ended_when_its_killed_supervisor_is_reported(tmp_path, victims):
    file, killed = tmp_path / "pid", list[psutil.Process]()

    def pause(seconds: float) -> None:
        if not killed and file.exists() and file.read_text():
            _shell, watchdog, supervisor, *_ = psutil.Process(int(file.read_text())).parents()
            killed.extend({"supervisor": supervisor, "watchdog": watchdog}[name] for name in victims)
            for process in killed:
                process.suspend()
            kill_all(killed)
        wait(seconds)

    with pytest.raises(Failed, match="killed from outside"):
        run(f"timeout 1000 sleep 1000 & echo $! > {file}; wait", pause)
    assert not is_alive(int(file.read_text()))


@pytest.mark.slow
def test_job_subprocess_that_is_being_terminated_is_killed_when_its_lease_is_cut_short(tmp_path, monkeypatch):
    """A break stops the job and shortens its lease. The stop timeout is endless, so only that can cause SIGKILL."""
    patient = subprocesses._SUPERVISOR.replace("main()", "main.__globals__['STOP_TIMEOUT_S'] = 1e9; main()")
    monkeypatch.setattr(subprocesses, "_SUPERVISOR", patient)
    started, terminated, cut_short = tmp_path / "started", tmp_path / "terminated", []

    def pause(_seconds: float) -> None:
        eventually(started.exists)
        raise Stopped

    def lease_remaining() -> float:
        cut_short.append(terminated.exists())
        return 0.0 if cut_short[-1] else TIMEOUT_S

    script = f"trap ': > {terminated}' TERM; : > {started}; {ENDLESS}"
    with pytest.raises(Stopped):
        subprocesses.run(["sh", "-c", script], "", {}, pause, lease_remaining)
    assert cut_short[-1]


@pytest.mark.slow
@pytest.mark.linux
def test_variable_that_is_withheld_from_a_command_is_withheld_from_its_supervisor(monkeypatch):
    monkeypatch.setenv("HIVE_PASSWORD", "hunter2")
    seen = run("cat /proc/$PPID/environ", HIVE_PASSWORD=None).stdout
    assert "PATH=" in seen
    assert "hunter2" not in seen
