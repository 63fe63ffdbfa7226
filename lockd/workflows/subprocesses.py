"""Runs a command for a job under reaper.py, which makes sure that the command does not outlive the job."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from lockd.workflows import reaper
from lockd.workflows.steps import Failed

# A command is terminated after this long without a keepalive. It must be less than the TTL of the job's locks.
KEEPALIVE_TIMEOUT_S: Final = 6.0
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
    command: Sequence[str], input: str, environment: Mapping[str, str], pause: Callable[[float], object]
) -> CommandResult:
    """Runs a command to completion, with `environment` added to this process's own. Raises Failed if it cannot start.

    `pause` is called to sleep between polls. If it raises, the command is terminated and the exception propagates.
    """
    request = {"command": [*command], "environment": {**environment}, "input": input, "silence": KEEPALIVE_TIMEOUT_S}
    with tempfile.TemporaryFile() as result:
        program = [sys.executable, "-I", "-S", reaper.__file__]
        process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=result, stderr=subprocess.STDOUT, start_new_session=True
        )
        try:
            _send(process, json.dumps(request).encode() + b"\n")
            wait = _POLL_MIN_S
            while process.poll() is None:
                pause(wait)
                wait = min(wait * 1.5, _POLL_MAX_S)
                _send(process, b".")
        finally:
            _terminate(process)
        result.seek(0)
        return _parse_result(result.read(), command[0])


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
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)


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
    return CommandResult(found["status"], found["stdout"], found["stderr"])
