"""Running a command for a job, so that nothing of it outlives that job: reaper.py does the work."""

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

SILENCE_S: Final = 6.0  # a command whose service is silent for that long ends; less than the ttl of the job's locks
_LOOK_FIRST_S: Final = 0.05
_LOOK_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Ended:
    """status: 0 to 255, or what a signal ended, below 0: -9 by SIGKILL. The texts are the last 64 KiB of each."""

    status: int
    stdout: str
    stderr: str


def run(command: Sequence[str], input: str, environment: Mapping[str, str], pause: Callable[[float], object]) -> Ended:
    """environment: in addition to this process's. pause: waits for so many seconds; what it raises ends the command
    first, and then this.

    Raises Failed where the command cannot be started.
    """
    request = {"command": list(command), "environment": dict(environment), "input": input, "silence": SILENCE_S}
    with tempfile.TemporaryFile() as result:
        program = [sys.executable, "-I", "-S", reaper.__file__]
        process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=result, stderr=subprocess.STDOUT, start_new_session=True
        )
        try:
            _tell(process, json.dumps(request).encode() + b"\n")
            wait = _LOOK_FIRST_S
            while process.poll() is None:
                pause(wait)
                wait = min(wait * 1.5, _LOOK_S)
                _tell(process, b".")
        finally:
            _end(process)
        result.seek(0)
        return _ended(result.read(), command[0])


def _tell(process: "subprocess.Popen[bytes]", data: bytes) -> None:
    assert process.stdin
    with suppress(BrokenPipeError):  # it has ended
        process.stdin.write(data)
        process.stdin.flush()


def _end(process: "subprocess.Popen[bytes]") -> None:
    assert process.stdin
    with suppress(BrokenPipeError):
        process.stdin.close()
    try:
        process.wait(reaper.GRACE_S * 2)
    except subprocess.TimeoutExpired:
        process.kill()
    if process.wait():  # its command may still be there
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)


def _ended(result: bytes, name: str) -> Ended:
    text = result.decode(errors="replace")
    try:
        found: Any = json.loads(text)
    except ValueError:
        raise Failed(f"{name} was ended from outside: {text.strip()[-200:] or 'its keeper was killed'}") from None
    if "error" in found:
        raise Failed(f"{name} cannot be started: {found['error']}")
    return Ended(found["status"], found["stdout"], found["stderr"])
