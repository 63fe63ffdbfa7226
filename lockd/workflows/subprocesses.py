"""Runs a command for a job under a supervisor process, which makes sure that it does not outlive the job."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

import lockd
from lockd.supervision import processes, runner
from lockd.supervision.kernel import clock, try_signal
from lockd.supervision.watchdog import TICK_S
from lockd.workflows.steps import Failed, TryAgain

KEEPALIVE_TIMEOUT_S: Final = 8.0  # how long a command without a lease may run while this process is paused
OUTPUT_INTERVAL_S: Final = 2.0
_KEEPALIVE_INTERVAL_S: Final = 0.1
_POLL_MIN_S: Final = 0.05
_POLL_MAX_S: Final = 1.0
_ORPHAN_WAIT_S: Final = 2.0  # how long the watchdog of a killed supervisor gets to end the command
_SUPERVISOR: Final = "import sys; sys.path.append(sys.argv[1]); from lockd.supervision.runner import main; main()"


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status of a command, and the last 64 KiB of each of its output streams.

    A negative status is the signal that ended the command, such as -9 for SIGKILL. `leftovers` describes the
    background processes that the command left running, and which were killed.
    """

    status: int
    stdout: str
    stderr: str
    leftovers: tuple[str, ...] = ()
    has_timed_out: bool = False
    """True if the command was stopped at its time limit. Its exit status then means nothing."""


def run(
    command: Sequence[str],
    input: str,
    environment: Mapping[str, str | None],
    pause: Callable[[float], object],
    lease_remaining: Callable[[], float] = lambda: KEEPALIVE_TIMEOUT_S,
    *,
    time_limit: float | None = None,
    on_output: Callable[[Mapping[str, str]], object] = lambda _output: None,
) -> CommandResult:
    """Runs a command to completion, with `environment` added to this process's own. Raises Failed if it cannot start.

    A variable whose value is None is removed, also from the environment of the supervising processes.

    `pause` is called to sleep between polls. If it raises, the command is terminated and the exception propagates.

    `lease_remaining` returns the seconds until the locks that protect the command may expire, and is called from
    another thread. If they are not renewed, the command is killed before they expire, and TryAgain is raised. So it is
    if a signal from outside tells the command to stop, whatever its exit status.

    The command is stopped after `time_limit` seconds. `on_output` receives the tails of `stdout` and `stderr` every few
    seconds if they have changed, and once more if the command does not end by itself.
    """

    def deadline() -> float:
        return clock() + lease_remaining()  # In this order, a pause only makes it earlier.

    request = {"command": [*command], "environment": {**environment}, "input": input, "deadline": deadline()}
    inherited = {name: value for name, value in os.environ.items() if environment.get(name, value) is not None}
    with tempfile.TemporaryFile() as result, tempfile.TemporaryFile() as tails:
        request |= {"time_limit": time_limit, "tails_fd": tails.fileno()}
        output = _Output(tails.fileno(), on_output)
        program = [sys.executable, "-I", "-S", "-c", _SUPERVISOR, os.path.dirname(lockd.__path__[0])]
        process = subprocess.Popen(
            program,
            stdin=subprocess.PIPE,
            stdout=result,
            stderr=subprocess.STDOUT,
            env=inherited,
            pass_fds=[tails.fileno()],
            start_new_session=True,
        )
        try:
            _send(process, json.dumps(request).encode() + b"\n")
            with _extending_deadline(process, deadline):
                _wait(process, pause, output)
        except BaseException:
            _clean_up(process)
            output.publish()
            raise
        _clean_up(process)
        result.seek(0)
        try:
            return _parse_result(result.read(), command[0])
        except (Failed, TryAgain):
            output.publish()
            raise


class _Output:
    """Passes on the latest output of a running command, which its supervisor keeps in a file."""

    def __init__(self, fd: int, on_output: Callable[[Mapping[str, str]], object]) -> None:
        self._fd, self._on_output = fd, on_output
        self._last = b""
        self._due = time.monotonic() + OUTPUT_INTERVAL_S

    def publish_if_due(self) -> None:
        if time.monotonic() >= self._due:
            self.publish()
            self._due = time.monotonic() + OUTPUT_INTERVAL_S

    def publish(self) -> None:
        content = os.pread(self._fd, os.fstat(self._fd).st_size, 0)
        if content == self._last:
            return
        try:
            tails = json.loads(content)
        except ValueError:  # The supervisor is writing it.
            return
        self._last = content
        self._on_output(tails)


@contextmanager
def _extending_deadline(process: "subprocess.Popen[bytes]", deadline: Callable[[], float]) -> Iterator[None]:
    """Keeps sending the deadline to the supervisor. This needs a thread, because the job's own may be blocked."""
    done = threading.Event()

    def extend() -> None:
        while not done.wait(_KEEPALIVE_INTERVAL_S):
            with suppress(BrokenPipeError, BlockingIOError):  # the supervisor has exited, or is paused
                os.write(pipe, b"%f\n" % deadline())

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
    with suppress(BrokenPipeError):  # the supervisor has exited
        process.stdin.write(data)
        process.stdin.flush()


def _wait(process: "subprocess.Popen[bytes]", pause: Callable[[float], object], output: _Output) -> None:
    """Waits for the supervisor to exit. If `pause` raises, it first has the supervisor terminate the command.

    The supervisor's input stays open meanwhile, because a break can still bring the deadline forward.
    """
    wait = _POLL_MIN_S
    try:
        while process.poll() is None:
            process.send_signal(signal.SIGCONT)  # a stopped supervisor would block the job forever
            pause(wait)
            output.publish_if_due()
            wait = min(wait * 1.5, _POLL_MAX_S)
    finally:
        process.terminate()
        process.send_signal(signal.SIGCONT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(runner.STOP_TIMEOUT_S * 2)


def _clean_up(process: "subprocess.Popen[bytes]") -> None:
    assert process.stdin
    process.kill()
    with suppress(BrokenPipeError):
        process.stdin.close()
    if process.wait():
        _end_session(process.pid)


def _end_session(leader: int) -> None:
    """Waits for the watchdog of a dead supervisor to end the command. If that died too, it kills what is left."""
    if not processes.can_list():
        time.sleep(2 * TICK_S)
    end = time.monotonic() + _ORPHAN_WAIT_S
    while (left := processes.in_session(leader)) and time.monotonic() < end + _ORPHAN_WAIT_S:
        for process in left if time.monotonic() > end else ():
            try_signal(os.kill, process.pid, signal.SIGKILL)
        time.sleep(_POLL_MIN_S)


def _parse_result(result: bytes, name: str) -> CommandResult:
    text = result.decode(errors="replace")
    try:
        found: Any = json.loads(text)
    except ValueError:
        raise Failed(
            f"{name} was killed from outside: {text.strip()[-200:] or 'its supervising process was killed'}"
        ) from None
    if "error" in found:
        raise Failed(f"{name} {found['error']}")
    if "interrupted" in found:
        raise TryAgain(f"{name} was stopped, because {found['interrupted']}")
    return CommandResult(
        found["status"], found["stdout"], found["stderr"], tuple(found["leftovers"]), found["timed_out"]
    )
