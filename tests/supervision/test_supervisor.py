"""Tests the supervisor of `lockd run` with work that is hard to find or to stop."""

import math
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import psutil
import pytest

from lockd.run.supervisor import MARGIN_MAX_S, Supervisor
from lockd.supervision import runner, watchdog
from tests.cli.shell import Shell, finish
from tests.support.eventually import eventually
from tests.support.processes import has_ended

pytestmark = [pytest.mark.linux, pytest.mark.slow]

WORK = "sh -c 'echo $$ > pid.new; mv pid.new pid; await end'"


@pytest.fixture
def worker(sh: Shell) -> Iterator[Callable[[], psutil.Process]]:
    """Provides a function that waits for the process whose ID is in the file `pid`, and lets it end afterwards."""

    def wait() -> psutil.Process:
        eventually((sh.folder / "pid").exists)
        return psutil.Process(int((sh.folder / "pid").read_text()))

    yield wait
    (sh.folder / "end").touch()


def watchdog_of(run: subprocess.Popen[str]) -> psutil.Process:
    (found,) = eventually(lambda: [each for each in psutil.Process(run.pid).children() if "watchdog" in each.name()])
    return found


def terminated_with_work_in_another_session(sh: Shell, worker) -> tuple[subprocess.Popen[str], psutil.Process]:
    """Sends SIGTERM to a run whose command then dies like su(1), and waits until the run has noticed the orphan."""
    process, work = sh.start(f"exec lockd run a -- setsid --wait {WORK} 2> stderr"), worker()
    process.terminate()
    assert "a is held until" in eventually((sh.folder / "stderr").read_text)
    return process, work


def test_work_in_another_session_keeps_the_lock_after_a_signal_has_ended_its_parent(sh, worker, lockd_client):
    process, _ = terminated_with_work_in_another_session(sh, worker)
    assert lockd_client.is_locked("a")
    (sh.folder / "end").touch()
    assert finish(process)[0] == 128 + signal.SIGTERM
    assert not lockd_client.is_locked("a")


def test_work_in_another_session_dies_if_the_run_is_terminated_and_then_killed(sh, worker):
    process, work = terminated_with_work_in_another_session(sh, worker)
    process.kill()
    eventually(lambda: has_ended(work))


def test_work_in_another_session_has_ended_when_the_run_of_a_killed_watchdog_exits(sh, worker):
    process, work = sh.start(f"exec env lockd run a -- setsid --wait {WORK} >&- 2> stderr"), worker()
    watchdog_of(process).kill()
    assert finish(process)[0] == 128 + signal.SIGKILL
    assert has_ended(work)


def test_run_whose_watchdog_is_killed_during_the_wait_exits_without_running_the_command(sh, lockd_client):
    with lockd_client.lock("a"):
        process = sh.start("exec lockd run a -- touch ran")
        eventually(lambda: lockd_client.get("a").waiters)
        victim = watchdog_of(process)
        victim.kill()
        eventually(lambda: has_ended(victim))
    assert finish(process)[0] == 128 + signal.SIGKILL
    assert not (sh.folder / "ran").exists()


def test_signal_to_the_commands_group_is_still_seen_after_a_forwarded_sigprof(sh, worker, lockd_client):
    traps = "trap 'touch profiled' PROF; trap 'exit 0' TERM"
    loop = "until [ -e end ]; do sleep 0.05; done"  # A shell runs a trap only between two commands.
    (sh.folder / "job").write_text(f"{traps}; echo $$ > pid.new; mv pid.new pid; {loop}")
    process, work = sh.start("exec lockd run a --once key -- sh job"), worker()
    process.send_signal(signal.SIGPROF)
    eventually((sh.folder / "profiled").exists)
    os.killpg(work.pid, signal.SIGTERM)
    assert finish(process)[0] == 128 + signal.SIGTERM
    assert not lockd_client.run_record("a", "key").succeeded


def test_watchdog_stops_reaping_an_endless_stream_of_orphans_at_its_deadline(monkeypatch):
    orphans = iter([(pid, 0, 0, "") for pid in range(2, 1000)])
    monkeypatch.setattr(watchdog, "_next_change", lambda: next(orphans))
    guard = watchdog._Guard(parent=0, command=1000, reports=-1, deadlines=-1, ends_daemons=False)
    guard._kill_at = 0.0
    assert guard._reap()
    assert list(orphans)


def test_deadline_of_the_command_leaves_time_to_find_its_processes_before_the_lease_expires(lockd_client):
    with lockd_client.lock("a", ttl=3600) as lock:
        child, remaining = Mock(), lock.remaining()
        child.enforce.return_value = 1.0
        Supervisor(child, lock, "sh", 10.0, 1.0, Mock(), True, Mock(), Mock()).start({})
        time_left, grace = child.enforce.call_args.args
        assert time_left() <= remaining - MARGIN_MAX_S
        assert grace == 10.0


def test_command_of_a_workflow_job_is_due_to_be_killed_before_its_lease_expires(monkeypatch):
    monkeypatch.setattr(runner, "clock", lambda: 100.0)
    job = Mock(_deadline=130.0, _stop_by=math.inf)
    assert 0 < runner._Runner._time_left(job) < 30
