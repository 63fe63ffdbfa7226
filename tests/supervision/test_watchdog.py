"""Tests that the watchdog ends a command by itself if its supervisor cannot."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from textwrap import dedent

import psutil
import pytest

from tests.cli.running import is_alive
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.processes import has_ended

pytestmark = [pytest.mark.linux, pytest.mark.slow]

SUPERVISOR = """
import sys
from lockd.supervision.child import Child

# The work has a session of its own, so no signal to the command's process group reaches it.
child = Child(["sh", "-c", "trap '' TERM HUP; setsid --wait sh -c 'echo $$; exec sleep 3600'"])
child.enforce(lambda: 3600, 0)
child.start({})
for line in sys.stdin:
    child.enforce(lambda: float(line), 0)  # This only tells the watchdog how many seconds are left.
"""

PRELUDE = """
import math, os, signal, time
from lockd.supervision.child import Child
from lockd.supervision.watchdog import HELPER_EXIT_S

def start_work(*wrapper, **options):
    reading, writing = os.pipe()
    work = ["sh", "-c", "trap '' TERM HUP; echo $$; exec sleep 3600"]
    child = Child([*wrapper, *work], streams=(0, writing, 2), **options)
    child.start({})
    print(int(os.read(reading, 100)))
    return child

def wait_for_command(child):
    while child.status is None:
        time.sleep(0.01)
        child.poll()
"""


@pytest.mark.parametrize("fault", ["hangs", "dies"])
def test_watchdog_kills_work_that_ignores_sigterm_if_the_supervisor_fails(fault):
    command = [sys.executable, "-c", SUPERVISOR]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as supervisor:
        assert supervisor.stdin is not None
        assert supervisor.stdout is not None
        work = psutil.Process(int(supervisor.stdout.readline()))
        try:
            if fault == "hangs":
                supervisor.stdin.write(b"0.01\n")
                supervisor.stdin.flush()
            else:
                supervisor.kill()
            eventually(lambda: has_ended(work))
            if fault == "hangs":
                assert supervisor.poll() is None
        finally:
            with suppress(psutil.NoSuchProcess):
                work.kill()


def supervise(program):
    """Runs a supervisor in a process of its own, and returns what it prints."""
    command = [sys.executable, "-c", PRELUDE + dedent(program)]
    return subprocess.check_output(command, text=True, start_new_session=True, timeout=TIMEOUT_S).strip()


@pytest.mark.parametrize(("deadlines", "flag"), [("0, math.inf", "is_terminated"), ("math.inf, 0", "is_killed")])
def test_supervisor_learns_that_the_watchdog_has_ended_the_work(deadlines, flag):
    program = f"""
        child = Child(["sleep", "3600"])
        child.start({{}})
        child._watchdog.set_deadlines({deadlines})
        wait_for_command(child)
        print(child.{flag})
        child.close()
    """
    assert supervise(program) == "True"


def test_background_work_that_is_killed_after_the_last_poll_counts_as_failed():
    program = """
        reading, writing = os.pipe()
        child = Child(["sh", "-c", "sleep 3600 & echo $!"], streams=(0, writing, 2))
        child.start({})
        work = int(os.read(reading, 100))
        wait_for_command(child)
        time.sleep(HELPER_EXIT_S)
        os.kill(work, signal.SIGKILL)
        os.waitid(os.P_PID, child._watchdog.pid, os.WEXITED | os.WNOWAIT)
        child.close()
        print(child.background_failure == (work, -signal.SIGKILL, "sleep"))
    """
    assert supervise(program) == "True"


@pytest.mark.parametrize(
    ("handler", "limit", "failure"),
    [
        ("exit 143", "math.inf", None),
        ("trap - TERM; kill $$", "math.inf", None),
        ("exit 143", "0", 143),
        ("exit 1", "math.inf", 1),
        ("-", "math.inf", -15),
    ],
    ids=["exits with 143", "sends the signal again", "takes too long", "fails", "has no handler"],
)
def test_helper_that_shuts_down_slowly_after_sigterm_is_no_failure(handler, limit, failure):
    helper = f"trap '{handler}' TERM; echo $$; while :; do sleep 0.05; done"
    program = f"""
        from lockd.supervision import watchdog
        watchdog.HELPER_EXIT_S, watchdog.HELPER_SHUTDOWN_S = 0, {limit}
        watchdog.descendants = lambda scan=watchdog.descendants: (scan(), os.kill(os.getppid(), signal.SIGUSR1))[0]
        (reading, writing), (input, feeding) = os.pipe(), os.pipe()
        child = Child(["sh", "-c", 'sh -c "$0" & read line', {helper!r}], streams=(input, writing, 2))
        child.start({{}})
        helper = int(os.read(reading, 100))
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        os.write(feeding, b"exit\\n")
        signal.sigwait([signal.SIGUSR1])
        os.kill(helper, signal.SIGTERM)
        os.waitid(os.P_PID, child._watchdog.pid, os.WEXITED | os.WNOWAIT)
        child.close()
        print(child.background_failure and child.background_failure.status)
    """
    assert supervise(program) == str(failure)


def test_witness_that_is_killed_after_the_last_poll_counts_as_lost():
    program = """
        child = Child(["true"], needs_witness=True)
        child.start({})
        wait_for_command(child)
        os.kill(child._witness.pid, signal.SIGKILL)
        child.close()
        print(child.lost_helper)
    """
    assert supervise(program) == "witness"


LAST_STEPS = {
    "watchdog is killed first": """
        child = start_work()
        os.kill(child._watchdog.pid, signal.SIGKILL)
        os.waitpid(child._watchdog.pid, 0)
    """,
    "watchdog has terminated the parent": """
        child = start_work("setsid", "--wait")
        child._watchdog.set_deadlines(0, math.inf)
        wait_for_command(child)
    """,
    "watchdog has not yet heard of the session": """
        child = start_work("setsid", "--wait")
        os.kill(child._watchdog.pid, signal.SIGSTOP)
        os.waitpid(child._watchdog.pid, os.WUNTRACED)
        child.track_sessions()
        child.signal_command(signal.SIGTERM)
        while any(each.pid == child.pid for each in child.tracked()):
            time.sleep(0.01)
    """,
    "work is a daemon that must end too": """
        wait_for_command(start_work("setsid", "--fork", ends_daemons=True))
    """,
}


@pytest.mark.parametrize("steps", LAST_STEPS.values(), ids=LAST_STEPS)
def test_work_does_not_outlive_a_supervisor_that_exits_without_cleaning_up(steps):
    pid = int(supervise(steps))
    try:
        eventually(lambda: not is_alive(pid))
    except AssertionError:
        os.kill(pid, signal.SIGKILL)
        raise
