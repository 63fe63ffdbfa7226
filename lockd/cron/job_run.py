"""Starts one run of a job as a `lockd run` process, and logs its output and its result."""

import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from lockd.cron import host
from lockd.cron.commands import Lockd
from lockd.cron.log import Log
from lockd.cron.timetable import Due
from lockd.logs.writer import start_thread
from lockd.run import scheduler_link
from lockd.run.scheduler_link import Event, Order
from lockd.supervision.kernel import is_readable
from lockd.wording import duration

CHUNK_BYTES = 64 * 1024
"""Output is read in chunks of this size, and a line that is longer is broken."""
BACKLOG_CHUNKS = 16
"""A pipe holds at most this many chunks, so any further output after a run has exited comes from a daemon."""


class JobRun:
    """Runs a `lockd run` process for one scheduled time. The constructor raises OSError if it cannot be started.

    A thread follows the process, and calls `on_end` once it has logged the result.
    """

    def __init__(self, due: Due, lockd: Lockd, log: Log, on_end: Callable[["JobRun"], None]) -> None:
        self.name = due.job.name
        self.started_at: float | None = None
        """The monotonic time at which the job got its lock, or None while it waits."""
        self._key = due.time.key
        self._log = log
        self._on_end = on_end
        self._verdict = ""
        self._partial_line = b""
        self._partial_event = b""
        with ExitStack() as theirs, ExitStack() as ours:
            self._link, link = socket.socketpair()
            ours.enter_context(self._link)
            theirs.enter_context(link)
            self._output, output = os.pipe()
            ours.callback(os.close, self._output)
            theirs.callback(os.close, output)
            job_input = _pipe_with(due.job.input.encode())
            theirs.callback(os.close, job_input)
            self._process = self._spawn(due, lockd, link.fileno(), job_input, output)
            try:
                start_thread(self._follow, "lockd-job")
            except RuntimeError as error:  # The process ends its wait when it finds the link closed.
                raise OSError(str(error)) from error
            ours.pop_all()

    def end_wait(self) -> None:
        """Makes the process give up if it still waits for its lock. A job that has started goes on."""
        with suppress(OSError):
            self._link.send(scheduler_link.END_WAIT)

    def send_signal(self, number: int) -> None:
        self._process.send_signal(number)

    def _spawn(self, due: Due, lockd: Lockd, link: int, job_input: int, output: int) -> "subprocess.Popen[bytes]":
        job = due.job
        order = Order(link=link, output=self._output, due=due.time.moment, variables=host.variables_of(job))
        zone = [f"--timezone={job.schedule.zone}"] if job.schedule.zone else []
        options = [f"--cron={job.schedule.text}", *zone, *job.options]
        return subprocess.Popen(
            [*lockd.command("run"), job.name, *options, f"--command={job.command}"],
            cwd=host.home_of(job),
            env=lockd.environment() | {"SHELL": job.shell} | order.as_environment(),
            stdin=job_input,
            stdout=output,
            stderr=output,
            pass_fds=(link, self._output),
            start_new_session=True,  # Ctrl-C must reach only the scheduler.
        )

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
        self._log.say(self._verdict or self._describe_exit(code), self.name)
        self._on_end(self)
        while self._read_output():  # A daemon that the job has started may still write.
            pass
        self._finish_line()
        os.close(self._output)

    def close(self) -> None:
        """Closes the link after `on_end` was called."""
        self._link.close()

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
                self.started_at = time.monotonic()
                self._log.say(f"started {detail}", self.name)
            elif event == Event.SKIPPED:
                self._verdict = f"skipped {self._key}: {detail}"
            elif event == Event.WITHDRAWN:
                self._verdict = f"left {self._key} to the other hosts"
        return bool(data)

    def _read_output(self, within: float | None = None) -> bool:
        """Relays one chunk of output, if it comes within so many seconds. Returns false once the pipe is closed."""
        if within is not None and not is_readable(self._output, within):
            return True
        data = os.read(self._output, CHUNK_BYTES)
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        if lines:
            self._log.relay(self.name, lines)
        if len(self._partial_line) >= CHUNK_BYTES:
            self._finish_line()
        return bool(data)

    def _finish_line(self) -> None:
        if self._partial_line:
            self._log.relay(self.name, [self._partial_line])
            self._partial_line = b""

    def _describe_exit(self, code: int) -> str:
        how = f"exit code {code}" if code >= 0 else f"lockd run got signal {-code}, {signal.strsignal(-code)}"
        if self.started_at is None:
            return f"did not run {self._key} ({how})"
        took = duration(time.monotonic() - self.started_at)
        return f"failed {self._key} after {took} ({how})" if code else f"finished {self._key} in {took}"


def _pipe_with(content: bytes) -> int:
    """Returns the read end of a pipe that contains a job's whole input."""
    read_end, write_end = os.pipe()
    with open(write_end, "wb") as pipe:
        pipe.write(content)
    return read_end
