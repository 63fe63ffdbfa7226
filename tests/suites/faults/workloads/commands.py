"""Runs commands under `lockd run`, and observes their work without asking lockd."""

import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.suites.faults.workloads.host import ClientHost
from tests.suites.faults.workloads.runs import BUILD, current_key
from tests.suites.faults.workloads.turns import TURNS
from tests.support.eventually import TIMEOUT_S
from tests.support.load import Workload
from tests.support.tally import Attempt, Hold, Tally

TURNS_BETWEEN_COMMANDS = 50
"""Commands are rare, because starting one takes as much CPU time as hundreds of calls."""

WORK = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: print("signalled", flush=True))
print("token", os.environ["LOCKD_FENCE"], flush=True)
until = time.monotonic() + float(sys.argv[1])
while True:
    print("beat", now := time.monotonic(), flush=True)
    if now > until:
        break
    time.sleep(0.05)
print("finished", flush=True)
"""
"""The program that works for some seconds. It ignores SIGTERM, so only SIGKILL can end it in time."""


class CommandFailed(Exception):
    """`lockd run` stopped its command, or did not start it."""


class Command:
    """A `lockd run` process, and what its work has reported so far."""

    def __init__(self, host: ClientHost, name: str, work_s: float, *options: str) -> None:
        self.token, self.is_signalled, self.has_finished = 0, False, False
        self._name, self._owner, self._asked = name, host.owner("command"), time.monotonic()
        self._last_beat: float | None = None
        self._unread = ""
        options += ("--ttl", f"{host.ttl}s", "--owner", self._owner, "--timeout", f"{TIMEOUT_S}s")
        work = [sys.executable, "-SEc", WORK, str(work_s)]
        # A pipe would block the work while this process is paused.
        with tempfile.NamedTemporaryFile("a") as output:
            self._output = open(output.name)  # noqa: SIM115  # It is closed by `wait()`.
            self.process = subprocess.Popen(
                [sys.executable, "-m", "lockd", "run", name, *options, "--", *work],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.messages: list[str] = []
        """The lines that `lockd run` itself has printed."""

    def record(self, tally: Tally) -> None:
        """Records the period in which the work was seen to run since the last call."""
        *lines, self._unread = (self._unread + self._output.read()).split("\n")
        beats = []
        for line in lines:
            match line.split():
                case ["beat", moment]:
                    beats.append(float(moment))
                case ["token", token]:
                    self.token = int(token)
                case ["signalled"]:
                    self.is_signalled = True
                case ["finished"]:
                    self.has_finished = True
                case _:
                    self.messages.append(line)
        if beats:
            start, continues = self._last_beat or beats[0], self._last_beat is not None
            hold = Hold([self._name], self.token, start, beats[-1], self._asked, self._owner, continues=continues)
            tally.holds.append(hold)
            self._last_beat = beats[-1]

    def wait(self, tally: Tally) -> None:
        """Waits until `lockd run` has exited, and records the rest of its work. Raises unless it exited with 0."""
        code = self.process.wait(2 * TIMEOUT_S)
        self.record(tally)
        self._output.close()
        assert code or self.has_finished or not self.token, f"unfinished work exited with 0: {self.messages}"
        if code:
            raise CommandFailed(f"lockd run {self._name} exited with {code}: {self.messages}")


def _run(tally: Tally, host: ClientHost, name: str, *options: str) -> Command:
    """Runs a command to its end, and repeats it once if it refused to choose between two clusters.

    The endpoints include spare ones, so no cluster has most of them. A new client must then refuse if it meets a node
    of another cluster, in the moment before that node notices its mistake.
    """
    command = Command(host, name, host.work_s, *options)
    try:
        command.wait(tally)
    except CommandFailed:
        if command.token or not any(line.startswith("lockd: the endpoints lead to") for line in command.messages):
            raise
        tally.unavailable += 1
        command = Command(host, name, host.work_s, *options)
        command.wait(tally)
    return command


@asynccontextmanager
async def commands(host: ClientHost) -> AsyncIterator[Workload]:
    """`lockd run` queues for the lock of the other clients, and does their work with `--once`."""

    def take_turn(tally: Tally) -> None:
        _run(tally, host, TURNS)

    def build(tally: Tally) -> None:
        key = current_key(host, ahead=1)  # The other clients would finish the current key before this one has started.
        command = _run(tally, host, BUILD, "--once", key)
        tally.attempts.append(Attempt(BUILD, key, command.token, "succeeded" if command.token else "skipped"))

    callers = {"lockd run --once": build} if host.index == 0 else {"lockd run": take_turn}
    yield Workload(callers, interval_s=TURNS_BETWEEN_COMMANDS * host.work_s)
