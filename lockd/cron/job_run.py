"""Starts a `lockd run` process for a job whose lock the scheduler has won, and logs its output and its result."""

import os
import select
import signal
import socket
import time
from concurrent.futures import Future
from contextlib import ExitStack

from lockd.cron.log import Log
from lockd.cron.spawning import Files, Request, Spawner
from lockd.logs.writer import start_thread
from lockd.output_tails import COLLECTED_MAX
from lockd.run.scheduler_link import Event
from lockd.supervision.kernel import is_readable
from lockd.wording import duration

CHUNK_BYTES = 64 * 1024
"""Output is read in chunks of this size, and a line that is longer is broken."""
BACKLOG_CHUNKS = 16
"""A pipe holds at most this many chunks, so any further output after a run has exited comes from a daemon."""


class JobRun:
    """Starts a process, and follows it in a thread. The constructor may block, and raises OSError if it fails."""

    def __init__(self, name: str, key: str, request: Request, job_input: str, spawner: Spawner, log: Log) -> None:
        self.started: Future[bool] = Future()
        """Becomes true when the job starts, or false if the process ends before that."""
        self.ended: Future[int] = Future()
        """The exit status of the process. It is set once the job's result has been logged."""
        self.last_output = b""
        """The end of what the job and its `lockd run` have written, without any masking. It is set before `ended`."""
        self._tail = bytearray()
        self._name = name
        self._key = key
        self._log = log
        self._started_at = 0.0
        self._partial_line = b""
        self._partial_event = b""
        with ExitStack() as theirs, ExitStack() as ours:
            self._link, link = socket.socketpair()
            ours.enter_context(self._link)
            theirs.enter_context(link)
            self._output, output = os.pipe()
            ours.callback(os.close, self._output)
            theirs.callback(os.close, output)
            input_fd = _pipe_with(job_input.encode())
            theirs.callback(os.close, input_fd)
            self._process = spawner.spawn(request, Files(link.fileno(), input_fd, output, self._output))
            try:
                start_thread(self._follow, "lockd-job")
            except RuntimeError as error:
                self._process.send_signal(signal.SIGTERM)
                raise OSError(str(error)) from error
            ours.pop_all()

    def send_signal(self, number: int) -> None:
        self._process.send_signal(number)

    def _follow(self) -> None:
        poll = select.poll()
        poll.register(self._link, select.POLLIN)
        poll.register(self._output, select.POLLIN)
        while True:
            if self._link.fileno() in dict(poll.poll()):  # The start is logged before the job's output.
                if not self._read_events():
                    break
            elif not self._read_output():
                poll.unregister(self._output)
        while self._process.poll() is None and self._read_output(within=0.05):
            pass
        code = self._process.wait()
        for _ in range(BACKLOG_CHUNKS):
            self._read_output(within=0)
        self._finish_line()
        self._link.close()
        if self.started.done():
            self._log_result(code)
        else:
            self.started.set_result(False)
        self.last_output = bytes(self._tail)
        self.ended.set_result(code)
        while self._read_output():  # A daemon that the job has started may still write.
            pass
        self._finish_line()
        os.close(self._output)

    def _read_events(self) -> bool:
        """Handles what the process has reported, and returns false once it has closed the link."""
        try:
            data = self._link.recv(CHUNK_BYTES)
        except ConnectionResetError:
            return False
        *lines, self._partial_event = (self._partial_event + data).split(b"\n")
        for line in lines:
            event, _, detail = line.decode().partition(" ")
            if event == Event.STARTED:
                self._started_at = time.monotonic()
                self._log.say(f"started {detail}", self._name)
                self.started.set_result(True)
        return bool(data)

    def _read_output(self, within: float | None = None) -> bool:
        """Relays one chunk of output, if it comes within so many seconds. Returns false once the pipe is closed."""
        if within is not None and not is_readable(self._output, within):
            return True
        data = os.read(self._output, CHUNK_BYTES)
        self._tail += data
        del self._tail[:-COLLECTED_MAX]
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        if lines:
            self._log.relay(self._name, lines)
        if len(self._partial_line) >= CHUNK_BYTES:
            self._finish_line()
        return bool(data)

    def _finish_line(self) -> None:
        if self._partial_line:
            self._log.relay(self._name, [self._partial_line])
            self._partial_line = b""

    def _log_result(self, code: int) -> None:
        took = duration(time.monotonic() - self._started_at)
        if code:
            self._log.say(f"failed {self._key} after {took} ({describe_exit(code)})", self._name)
        else:
            self._log.say(f"finished {self._key} in {took}", self._name)


def describe_exit(status: int) -> str:
    return f"exit code {status}" if status >= 0 else "lockd run was killed"


def _pipe_with(content: bytes) -> int:
    """Returns the read end of a pipe that contains a job's whole input."""
    read_end, write_end = os.pipe()
    with open(write_end, "wb") as pipe:
        pipe.write(content)
    return read_end
