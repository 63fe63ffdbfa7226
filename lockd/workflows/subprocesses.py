"""Runs a command for a job under reaper.py, which makes sure that the command does not outlive the job."""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from lockd.workflows import reaper
from lockd.workflows.steps import Failed, TryAgain

KEEPALIVE_TIMEOUT_S: Final = 8.0  # how long a command without a lease may run while this process is paused
_KEEPALIVE_INTERVAL_S: Final = 0.1
_POLL_MIN_S: Final = 0.05
_POLL_MAX_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status of a command, and the last 64 KiB of each of its output streams.

    A negative status is the signal that ended the command, such as -9 for SIGKILL.
    """

    status: int
    stdout: str
    stderr: str


def run(
    command: Sequence[str],
    input: str,
    environment: Mapping[str, str | None],
    pause: Callable[[float], object],
    lease_remaining: Callable[[], float] = lambda: KEEPALIVE_TIMEOUT_S,
) -> CommandResult:
    """Runs a command to completion, with `environment` added to this process's own. Raises Failed if it cannot start.

    A variable whose value is None is removed.

    `pause` is called to sleep between polls. If it raises, the command is terminated and the exception propagates.

    `lease_remaining` returns the seconds until the locks that protect the command may expire, and is called from
    another thread. If they are not renewed, the command is killed before they expire, and TryAgain is raised.
    """

    def deadline_ms() -> int:
        return int(1000 * (time.monotonic() + lease_remaining()))  # In this order, a pause only makes it earlier.

    request = {"command": [*command], "environment": {**environment}, "input": input, "deadline_ms": deadline_ms()}
    with tempfile.TemporaryFile() as result:
        program = [sys.executable, "-I", "-S", reaper.__file__]
        process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=result, stderr=subprocess.STDOUT, start_new_session=True
        )
        try:
            _send(process, json.dumps(request).encode() + b"\n")
            wait = _POLL_MIN_S
            with _extending_deadline(process, deadline_ms):
                while process.poll() is None:
                    pause(wait)
                    wait = min(wait * 1.5, _POLL_MAX_S)
        finally:
            _terminate(process)
        result.seek(0)
        return _parse_result(result.read(), command[0])


@contextmanager
def _extending_deadline(process: "subprocess.Popen[bytes]", deadline_ms: Callable[[], int]) -> Iterator[None]:
    """Keeps sending the deadline to the reaper. This needs a thread, because the job's own may wait for a server."""
    done = threading.Event()

    def extend() -> None:
        while not done.wait(_KEEPALIVE_INTERVAL_S):
            with suppress(BrokenPipeError, BlockingIOError):  # the reaper has exited, or is paused
                os.write(pipe, b"%d\n" % deadline_ms())

    assert process.stdin
    pipe = process.stdin.fileno()
    os.set_blocking(pipe, False)
    thread = threading.Thread(target=extend, name="command-keepalive", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _send(process: "subprocess.Popen[bytes]", data: bytes) -> None:
    assert process.stdin
    with suppress(BrokenPipeError):  # the reaper has exited
        process.stdin.write(data)
        process.stdin.flush()


def _terminate(process: "subprocess.Popen[bytes]") -> None:
    assert process.stdin
    with suppress(BrokenPipeError):
        process.stdin.close()
    try:
        process.wait(reaper.GRACE_S * 2)
    except subprocess.TimeoutExpired:
        process.kill()
    if process.wait():  # the reaper died, so its command may still be running
        reaper.kill_session(process.pid)


def _parse_result(result: bytes, name: str) -> CommandResult:
    text = result.decode(errors="replace")
    try:
        found: Any = json.loads(text)
    except ValueError:
        raise Failed(
            f"{name} was killed from outside: {text.strip()[-200:] or 'its supervising process was killed'}"
        ) from None
    if "error" in found:
        raise Failed(f"{name} cannot be started: {found['error']}")
    if "interrupted" in found:
        raise TryAgain(f"{name} was stopped, because the service was paused or could not reach lockd")
    return CommandResult(found["status"], found["stdout"], found["stderr"])
