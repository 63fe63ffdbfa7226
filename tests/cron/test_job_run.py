"""Tests that the scheduler follows a run to its end, and neither loses its output nor leaks a file descriptor."""

import os
import signal
import socket
import threading
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from lockd.cron import job_run
from lockd.cron.job_run import JobRun
from tests.support.eventually import TIMEOUT_S, eventually


class FakeProcess:
    """Stands in for the spawner, the log and the process of a run, whose ends of the pipes the test uses."""

    def __init__(self, stack):
        self.lines = []
        self.send_signal = Mock()
        self.spawn_error = None
        self.polls = 0
        self._stack = stack
        self._status = None
        self._exited = threading.Event()

    def start(self):
        return JobRun("a", "today", Mock(), "input", Mock(spawn=self._spawn), Mock(say=self._say, relay=self._relay))

    def exit(self, status):
        self._status = status
        self._exited.set()
        self.link.close()

    def poll(self):
        self.polls += 1
        return self._status

    def wait(self):
        assert self._exited.wait(TIMEOUT_S)
        return self._status

    def leaked_files(self):
        """Returns those of the scheduler's descriptors that still refer to the run's pipes."""
        return [fd for fd, inode in self._inodes.items() if inode_of(fd) == inode]

    def _spawn(self, _request, files):
        self._inodes = {fd: inode_of(fd) for fd in files}
        if self.spawn_error:
            raise self.spawn_error
        self.input = os.read(files.input, 100)
        self.link = self._stack.enter_context(socket.socket(fileno=os.dup(files.link)))
        self.output = self._stack.enter_context(os.fdopen(os.dup(files.output), "wb", buffering=0))
        return self

    def _say(self, text, name):
        self.lines.append(f"{name}: {text}")

    def _relay(self, name, lines):
        self.lines.extend(f"{name} | {line.decode()}" for line in lines)


def inode_of(fd):
    try:
        return os.fstat(fd).st_ino
    except OSError:
        return None


@pytest.fixture
def process(monkeypatch):
    monkeypatch.setattr(job_run, "CHUNK_BYTES", 8)
    monkeypatch.setattr(job_run, "time", Mock(monotonic=Mock(side_effect=[100, 105])))
    with ExitStack() as stack:
        process = FakeProcess(stack)
        yield process
    eventually(lambda: not process.leaked_files())


@pytest.mark.parametrize(
    ("status", "result"),
    [
        (0, "finished today in 5.0s"),
        (1, "failed today after 5.0s (exit code 1)"),
        (-signal.SIGKILL, "failed today after 5.0s (lockd run was killed)"),
    ],
)
def test_result_follows_all_output_of_the_job_and_does_not_wait_for_its_daemon(process, monkeypatch, status, result):
    with monkeypatch.context() as patch:  # The run has exited by the time that the scheduler gets to it.
        patch.setattr(job_run, "start_thread", start := Mock())
        run = process.start()
    process.link.sendall(b"started today\n")
    process.output.write(b"first\nsecond\nlast")
    process.exit(status)
    threading.Thread(target=start.call_args.args[0]).start()
    assert run.ended.result(TIMEOUT_S) == status
    assert run.started.result()
    assert process.lines == ["a: started today", "a | first", "a | second", "a | last", f"a: {result}"]
    process.output.write(b"daemon\nis\nstill\nup")
    process.output.close()
    eventually(lambda: process.lines[5:] == ["a | daemon", "a | is", "a | still", "a | up"])


def test_running_job_gets_its_input_and_signals_and_is_never_blocked_by_its_output(process):
    run = process.start()
    assert process.input == b"input"
    run.send_signal(signal.SIGTERM)
    process.send_signal.assert_called_once_with(signal.SIGTERM)
    for count in (1, 2):
        process.output.write(b"too long")
        eventually(lambda: process.lines == ["a | too long"] * count)  # noqa: B023 - it is called at once
    process.link.close()
    eventually(lambda: process.polls > 1)  # The scheduler has found no output at least once.
    process.output.write(b"goodbye\n")
    eventually(lambda: "a | goodbye" in process.lines)
    process.exit(0)
    assert run.ended.result(TIMEOUT_S) == 0


def test_only_the_end_of_the_output_is_remembered(process, monkeypatch):
    monkeypatch.setattr(job_run, "COLLECTED_MAX", 12)
    run = process.start()
    process.output.write(b"first\nsecond\nthird\nlast")
    process.exit(1)
    assert run.ended.result(TIMEOUT_S) == 1
    assert run.last_output == b"d\nthird\nlast"


def test_run_that_ends_without_starting_its_job_is_not_logged_as_finished(process):
    run = process.start()
    process.link.sendall(b"skipped today\n")
    process.exit(0)
    assert run.ended.result(TIMEOUT_S) == 0
    assert run.started.result(0) is False
    assert not process.lines


def test_run_that_cannot_be_spawned_leaves_no_file_open(process):
    process.spawn_error = OSError("no memory")
    with pytest.raises(OSError, match="no memory"):
        process.start()
    assert not process.leaked_files()


def test_run_that_cannot_be_followed_is_stopped(process, monkeypatch):
    monkeypatch.setattr(job_run, "start_thread", Mock(side_effect=RuntimeError("no threads")))
    with pytest.raises(OSError, match="no threads"):
        process.start()
    process.send_signal.assert_called_once_with(signal.SIGTERM)
