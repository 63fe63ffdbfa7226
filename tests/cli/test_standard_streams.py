"""Tests that no way of writing to the standard streams can block a process that has set up logging."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow

SET_UP = """
import ctypes, logging, os, resource, sys, threading, warnings
from lockd.logs import writer
from lockd.logs.setup import configure_logging, release_streams
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
configure_logging("warning", "json", redact=lambda event: {k: str(v).replace("s3cret", "*") for k, v in event.items()})
"""

EVERY_WAY = """
logging.getLogger("uvicorn").error("by a library")
warnings.warn("by a warning")
print("by print")
print("by print to stderr", file=sys.stderr)
ctypes.PyDLL(None).write(2, b"by C code\\n", 10)
def fail():
    raise ValueError("by a thread " + "s3" + "cret")
thread = threading.Thread(target=fail)
thread.start()
thread.join()
sys.stdout.write("by an unfinished line")
"""


def run(code: str, *under: str, output: int = subprocess.PIPE) -> subprocess.CompletedProcess[str]:
    command = [*under, sys.executable, "-c", SET_UP + code]
    return subprocess.run(command, stdout=output, stderr=output, text=True, timeout=TIMEOUT_S, check=False)


def test_everything_is_written_before_a_process_exits_with_an_error():
    many = "for number in range(2000): logging.getLogger('lockd').warning('line %d', number)\n"
    done = run(many + EVERY_WAY + "raise RuntimeError('by the main thread')")
    ways = ["a library", "a warning", "print", "print to stderr", "C code", "a thread *", "an unfinished line"]
    assert [way for way in (*ways, "the main thread") if f"by {way}" not in done.stderr] == []
    events = [json.loads(line)["event"] for line in done.stderr.splitlines() if line.startswith("{")]
    assert events[:2000] == [f"line {number}" for number in range(2000)]
    assert (done.returncode, events[-1]) == (1, "uncaught exception in MainThread")


@pytest.mark.parametrize("kind", ["pipe", "socket", "pipe without a reader"])
def test_process_runs_to_its_end_while_its_log_is_blocked(kind: str):
    reader, writer = (each.detach() for each in socket.socketpair()) if kind == "socket" else os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    if kind == "pipe without a reader":
        os.close(reader)
    flood = "for _ in range(40): ctypes.PyDLL(None).write(2, b'x' * 99_999, 99_999); print('x' * 99_999)\n"
    try:
        assert run(f"writer.STALLED_S = 0.1\n{EVERY_WAY}{flood}sys.exit(7)", output=writer).returncode == 7
    finally:
        os.close(writer)
        if kind != "pipe without a reader":
            os.close(reader)


def test_line_that_cannot_be_formatted_is_replaced_without_showing_its_values():
    done = run("logging.getLogger('library').error('%d', 'private')")
    line = json.loads(done.stderr)
    assert (done.returncode, line["logger"], line["error"]) == (0, "library", "TypeError")
    assert "private" not in done.stderr


def test_process_without_standard_streams_can_log():
    assert (
        run(EVERY_WAY.replace("sys.stdout", "sys.stderr"), "sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh").returncode == 0
    )


@pytest.mark.linux
def test_crash_in_c_code_is_reported():
    done = run("os.abort()")
    assert done.returncode == -signal.SIGABRT, done.stderr
    assert "Fatal Python error: Aborted" in done.stderr


def test_program_that_replaces_the_process_gets_the_original_streams():
    done = run("print('before'); release_streams(); os.execvp('echo', ['echo', 'after'])")
    assert (done.stderr, done.stdout) == ("before\n", "after\n")
