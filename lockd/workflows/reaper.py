"""A helper process that runs a job's command, and makes sure that neither it nor its descendants outlive the job.

The service runs this file as a program. It writes one line of JSON with `command`, `environment`, `input` and
`deadline_ms` to standard input, and then keeps extending that deadline with further lines, each a number. A deadline
is the time, in milliseconds on the system's monotonic clock, at which the job's locks may expire. The command is killed
before then, even if the service is paused. It is also terminated when the input ends, as it does if the service dies.

The result is one line of JSON with `status` and the tails of `stdout` and `stderr`. It has `error` instead if the
command could not be started, or `interrupted` if the command was not allowed to finish.

On Linux this process is a subreaper: it adopts orphaned descendants, so none can escape. It uses only the standard
library, because it has to start quickly.
"""

import ctypes
import json
import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Any

OUTPUT_MAX = 64 * 1024  # how many bytes are kept from the end of each output stream
GRACE_S = 5.0  # the time between SIGTERM and SIGKILL, unless the deadline comes first
TERM_MARGIN_S, KILL_MARGIN_S = 1.0, 0.2  # how long before the deadline each signal is sent at the latest
SIGNALLED_WAIT_S = 2.0  # how long the result is held back if this process has received a signal

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_IS_LINUX = sys.platform == "linux"


def main() -> None:
    request = json.loads(sys.stdin.buffer.readline())
    # These signals go to the whole process group. Only the end of the input stops this process.
    received: set[int] = set()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: received.add(number))
    if _IS_LINUX:
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    result = _run(request)
    if received:
        # systemd signals the service and the command together. The service must halt the job before it sees a result,
        # because the command may have exited early with 0. The signal may also be the command's own `kill 0`.
        time.sleep(SIGNALLED_WAIT_S)
    json.dump(result, sys.stdout)


def _run(request: dict[str, Any]) -> dict[str, Any]:
    if _seconds_until(request["deadline_ms"]) <= TERM_MARGIN_S:
        return {"interrupted": True}
    try:
        process = subprocess.Popen(
            request["command"],
            env={name: value for name, value in {**os.environ, **request["environment"]}.items() if value is not None},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            preexec_fn=_prepare,  # safe, because this process has only one thread
        )
    except OSError as error:
        return {"error": error.strerror or str(error)}
    return _supervise(process, request["input"].encode(), request["deadline_ms"])


def _seconds_until(deadline_ms: int) -> float:
    return deadline_ms / 1000 - time.monotonic()


def _prepare() -> None:
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(number, signal.SIG_DFL)
    if _IS_LINUX:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _supervise(process: "subprocess.Popen[bytes]", input: bytes, deadline_ms: int) -> dict[str, Any]:
    """Feeds the command and collects its output until it exits or must be stopped. Returns the result."""
    assert process.stdin
    assert process.stdout
    assert process.stderr
    wakeup_read, wakeup_write = os.pipe()
    os.set_blocking(wakeup_write, False)
    signal.set_wakeup_fd(wakeup_write)
    signal.signal(signal.SIGCHLD, lambda *_: None)  # makes select() return when a child exits
    kept: dict[IO[bytes], bytes] = {process.stdout: b"", process.stderr: b""}
    is_wanted = True
    with selectors.DefaultSelector() as selector:
        for readable in (sys.stdin.fileno(), wakeup_read, process.stdout, process.stderr):
            selector.register(readable, selectors.EVENT_READ)
        os.set_blocking(process.stdin.fileno(), False)
        selector.register(process.stdin, selectors.EVENT_WRITE)
        while process.poll() is None and is_wanted and _seconds_until(deadline_ms) > TERM_MARGIN_S:
            for key, _ in selector.select(timeout=_seconds_until(deadline_ms) - TERM_MARGIN_S):
                if key.fileobj is process.stdin:
                    input = _write_some(process.stdin, input)
                    if not input:
                        selector.unregister(process.stdin)
                        process.stdin.close()
                    continue
                data = os.read(key.fd, OUTPUT_MAX)
                if key.fileobj in kept:
                    kept[key.fileobj] = (kept[key.fileobj] + data)[-OUTPUT_MAX:]
                elif key.fd == sys.stdin.fileno():
                    is_wanted = bool(data)
                    deadline_ms = max([deadline_ms, *map(int, data.split())])  # Part of a line is a smaller number.
                if not data:
                    selector.unregister(key.fileobj)
    has_finished = process.poll() is not None
    _terminate_all(process, min(GRACE_S, _seconds_until(deadline_ms) - KILL_MARGIN_S))
    if not has_finished:  # Its exit status means nothing, because it may have handled SIGTERM by exiting with 0.
        return {"interrupted": True}
    for stream in kept:  # drain the pipes, now that their writers are gone
        os.set_blocking(stream.fileno(), False)
        while data := _read(stream):
            kept[stream] = (kept[stream] + data)[-OUTPUT_MAX:]
    stdout, stderr = (text.decode(errors="replace") for text in kept.values())
    return {"status": process.returncode, "stdout": stdout, "stderr": stderr}


def _write_some(stream: IO[bytes], data: bytes) -> bytes:
    """Writes as much as the pipe accepts without blocking, and returns the remaining data."""
    try:
        return data[os.write(stream.fileno(), data) :] if data else b""
    except BlockingIOError:
        return data
    except BrokenPipeError:  # the command has closed its input
        return b""


def _read(stream: IO[bytes]) -> bytes:
    try:
        return os.read(stream.fileno(), OUTPUT_MAX)
    except BlockingIOError:  # a process that is not our descendant still has the pipe open
        return b""


def _terminate_all(process: "subprocess.Popen[bytes]", grace_s: float) -> None:
    """Terminates the command and all its descendants, with SIGTERM first and SIGKILL after `grace_s` seconds."""
    signalled: set[int] = set()
    deadline = time.monotonic() + grace_s
    while process.poll() is None or _has_children():
        is_late = time.monotonic() > deadline
        for pid in _children(recursive=is_late) if _IS_LINUX else [process.pid]:
            if is_late or pid not in signalled:
                signalled.add(pid)
                with suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL if is_late else signal.SIGTERM)
        time.sleep(0.02)


def _has_children() -> bool:
    """Reaps the children that have exited, and returns whether any remain. The command must be reaped already."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def _children(*, recursive: bool) -> list[int]:
    by_parent: dict[int, list[int]] = {}
    for pid, parent, _session in _processes():
        by_parent.setdefault(parent, []).append(pid)
    found = generation = by_parent.pop(os.getpid(), [])
    while recursive and generation:
        generation = [child for pid in generation for child in by_parent.pop(pid, [])]
        found = found + generation
    return found


def _processes() -> Iterator[tuple[int, int, int]]:
    """Yields the ID, the parent's ID and the session ID of each process on Linux."""
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{name}/stat", "rb") as file:
            _state, parent, _group, session, *_ = file.read().rpartition(b")")[2].split()
            yield int(name), int(parent), int(session)


def kill_session(leader: int) -> None:
    """Kills the process groups in the session of a reaper that has died. The service calls this."""
    members = [pid for pid, _parent, session in _processes() if session == leader] if _IS_LINUX else []
    for pid in (leader, *members):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(leader if pid == leader else os.getpgid(pid), signal.SIGKILL)


if __name__ == "__main__":
    main()
