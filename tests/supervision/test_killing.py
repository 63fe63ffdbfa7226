"""Tests that no process escapes a kill. The processes are real, but each test decides what the scans find."""

import os
import signal
import subprocess
from contextlib import ExitStack
from unittest.mock import Mock

import psutil
import pytest

from lockd.supervision import killing
from lockd.supervision.child import Child
from lockd.supervision.processes import Process
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.fixture
def start():
    """Provides a function that starts an idle process in the given process group, or else in a new one."""
    with ExitStack() as stack:

        def start(group=0):
            process = subprocess.Popen(["sh", "-c", "read line"], stdin=subprocess.PIPE, process_group=group)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def scans(*results):
    """Returns a function that finds each of these lists of processes in turn, and nothing after that."""
    found = [[Process(each.pid, "sh", "S", 0, os.getpgid(each.pid), 0) for each in result] for result in results]
    return lambda: found.pop(0) if found else []


def exit_status(process):
    """Lets a process exit by itself if it is still alive, and returns its status."""
    process.stdin.close()
    process.send_signal(signal.SIGCONT)
    return process.wait(TIMEOUT_S)


def test_kill_reaches_processes_that_appear_after_the_first_scan(start):
    work = [start() for _ in range(3)]
    assert killing.kill(0, scans(work[:1], work[:2], work))
    assert [exit_status(each) for each in work] == [-signal.SIGKILL] * 3


def test_kill_reaches_a_process_that_one_scan_misses(start):
    work = start()
    assert killing.kill(0, scans([], [work]))
    assert exit_status(work) == -signal.SIGKILL


def test_remaining_work_includes_a_process_that_one_scan_misses(start):
    work = start()
    child = Mock(tracked=scans([], [work]))
    assert [each.pid for each in Child.remaining_work(child)] == [work.pid]


def test_kill_reaches_a_process_whose_group_leader_has_exited(start):
    leader = start()
    member = start(leader.pid)
    leader.communicate()
    killing.kill(0, scans([member]))
    assert exit_status(member) == -signal.SIGKILL


def test_kill_reaches_hidden_members_of_the_commands_group_and_of_other_groups(start):
    command = start()
    leader = start()
    hidden = [start(command.pid), start(leader.pid)]
    killing.kill(command.pid, scans([leader]))
    assert [exit_status(each) for each in hidden] == [-signal.SIGKILL] * 2


def test_command_is_suspended_while_a_kill_scans_for_its_processes(start):
    command = start()

    def slow_scan():
        eventually(lambda: psutil.Process(command.pid).status() == psutil.STATUS_STOPPED)
        return []

    killing.kill(command.pid, slow_scan)
    assert exit_status(command) == -signal.SIGKILL


def test_sigterm_reaches_a_process_outside_the_commands_group(start):
    work = [start(), start()]
    assert killing.terminate(work[0].pid, scans(work))
    assert [exit_status(each) for each in work] == [-signal.SIGTERM] * 2
