"""Tests the scan of /proc with which a supervisor finds its command's processes."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from unittest.mock import Mock, call

import psutil
import pytest

from lockd.supervision import processes
from tests.support.eventually import eventually

pytestmark = pytest.mark.linux

LEADER = "sleep 600 & echo $$ $!; wait"


@pytest.fixture
def start() -> Iterator[Callable[..., list[int]]]:
    """Provides a function that runs a script and returns the IDs that it prints. Those are killed afterwards."""
    scripts, named = [], list[psutil.Process]()

    def run(script: str, *arguments: str) -> list[int]:
        scripts.append(process := subprocess.Popen(["sh", "-c", script, *arguments], stdout=subprocess.PIPE))
        assert process.stdout
        pids = [int(word) for word in process.stdout.readline().split()]
        named.extend(map(psutil.Process, pids))
        return pids

    yield run
    for process in named:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    for script in scripts:
        with script:
            script.kill()


def found() -> set[int]:
    return {process.pid for process in processes.descendants()}


def test_scan_finds_the_members_of_a_session_that_was_started_in_another_session(start):
    assert set(start('setsid --wait sh -c \'setsid --wait sh -c "$0"; :\' "$0"', LEADER)) <= found()


def test_scan_does_not_read_the_members_of_unrelated_sessions(start, monkeypatch):
    """The scan stands between the deadline and the kill, so the other processes of a busy host must not slow it."""
    # The IDs are printed only after setsid has exited, so the new session no longer descends from this process.
    leader, member = start('echo "$(setsid --fork sh -c "$0" | head -n 1)"', LEADER)
    monkeypatch.setattr(processes, "_stat", stat := Mock(wraps=processes._stat))
    assert not {leader, member} & found()
    assert call(str(leader)) in stat.call_args_list
    assert call(str(member)) not in stat.call_args_list


def test_scan_lists_a_parent_before_its_child_although_process_ids_have_wrapped_around(monkeypatch):
    """Messages name the first process, which should be a script rather than one of its short-lived commands."""
    script = processes.Process(os.getpid() + 2, "sh", "S", parent=os.getpid(), group=1, session=1)
    command = script._replace(pid=script.pid - 1, name="sleep", parent=script.pid)
    monkeypatch.setattr(processes, "_scan_with_parents", lambda: [command, script])
    assert processes.descendants() == [script, command]


def test_scan_finds_a_process_whose_parent_exits_between_their_turns():
    """A scan follows a signal to the command's group, and reads a child first if process IDs have wrapped around."""
    program = """
import os, subprocess
from lockd.supervision import kernel, processes

kernel.become_subreaper()
parent = subprocess.Popen(["sh", "-c", "sleep 600 >&- & echo $!; wait"], stdout=subprocess.PIPE)
child = int(parent.stdout.readline())

def pids():
    yield child
    parent.kill()
    parent.wait()
    yield parent.pid

processes._pids = pids
print([process.pid for process in processes.descendants()] == [child])
os.kill(child, 9)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "True\n"


def test_process_whose_main_thread_has_exited_counts_as_alive_while_another_thread_runs(start):
    program = """
import ctypes, os, threading
threading.Thread(target=threading.Event().wait).start()
print(os.getpid(), flush=True)
ctypes.CDLL(None).pthread_exit(None)
"""
    (pid,) = start('exec "$0" -c "$1"', sys.executable, program)
    eventually(lambda: psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
    assert pid in found()


def test_orphan_in_the_session_of_an_awaited_process_is_no_daemon():
    command = processes.Process(10, "su", "S", parent=2, group=10, session=1)
    awaited = processes.Process(11, "sh", "S", parent=10, group=11, session=11)
    orphan = processes.Process(12, "work", "S", parent=2, group=12, session=11)
    daemon = processes.Process(13, "agent", "S", parent=2, group=13, session=13)
    assert processes.attached([command, awaited, orphan, daemon], {1}) == [command, awaited, orphan]
