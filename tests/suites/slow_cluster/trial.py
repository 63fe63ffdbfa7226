"""Runs one case on one service, and prints the result as JSON. Start it with `run_isolated()`."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

import msgspec

from bench.delays import HANG_MS, slow_syncs
from bench.farm import Plan, running_farm
from tests.suites.faults.network import Network
from tests.suites.slow_cluster.cases import CASES, RESUMES_WITHIN_S, Case, Commands, Result, Slow, count_overlaps
from tests.suites.slow_cluster.services import CALL_S, SERVICES, TTL_S, Service
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time

ONSET_S = TTL_S / 3 - 0.5
"""The cluster turns slow this long after the job began. Its first renewal is then about to be sent."""
INTERVAL_S = 1.0
"""A user starts commands at most this often."""
KILL_AFTER_S = 10.0
QUEUED_WORK = 'echo "begin $$" >>"$0"; sleep 0.5; echo "end $$" >>"$0"'


class Trial:
    """Slows a service down while a job holds a lock, and while users run one command after another."""

    def __init__(self, case: Case, service: Service, network: Network, folder: Path) -> None:
        self._case, self._service, self._network, self._folder = case, service, network, folder
        self._result = Result()

    def run(self, seconds: float) -> Result:
        """Keeps the cluster slow until the commands that began within this time have ended."""
        case, service, result = self._case, self._service, self._result
        with ExitStack() as stack:
            plan = Plan(service.holder, service.endpoints, case.holders, TTL_S, start_s=TTL_S / 3)
            farm = stack.enter_context(running_farm(plan))
            with self._job():
                sleep_in_real_time(ONSET_S)
                term, onset = service.term(), time.monotonic()
                with self._slowness():
                    self._note("the cluster is slow")
                    self._serve_users(until=onset + seconds)
                self._note("the cluster is fast again")
                sleep_in_real_time(onset + TTL_S - time.monotonic())  # The job must have needed a renewal.
                result.has_recovered = self._run(Commands(), "recovered", "true")
            result.new_terms = service.term() - term
            result.lost_holders = farm.conditions()["lost"]
        return result

    def _slowness(self) -> AbstractContextManager[object]:
        case, pids = self._case, self._service.pids()
        match case.slow:
            case Slow.DISKS:
                return slow_syncs(pids, round(1000 * case.seconds))
            case Slow.FOLLOWERS:
                return slow_syncs({*pids} - {self._service.leader_pid()}, round(1000 * case.seconds))
            case Slow.LINKS:
                return self._network.delaying(self._network.hosts, case.seconds)
            case Slow.STALL:
                return self._stall()

    @contextmanager
    def _stall(self) -> Iterator[None]:
        """Makes all disks hang for the first seconds of the block."""

        def recover() -> None:
            sleep_in_real_time(self._case.seconds)
            hanging.close()

        with ExitStack() as hanging, ThreadPoolExecutor(1) as pool:
            hanging.enter_context(slow_syncs(self._service.pids(), HANG_MS))
            recovery = pool.submit(recover)
            yield
            recovery.result()

    @contextmanager
    def _job(self) -> Iterator[None]:
        """Runs a job during the block, and records whether it kept its lock."""
        began, log = self._folder / "job-began", self._folder / "job.log"
        os.mkfifo(end := self._folder / "job-end")
        command = self._service.locked("job", "sh", "-c", 'touch "$0"; read -r line <"$1"', str(began), str(end))
        with log.open("w") as output, end.open("r+b", buffering=0) as ending:
            job = self._start(command, output)
            eventually(began.exists)
            yield
            is_held = self._service.is_held("job")
            ending.write(b"\n")
            if job.wait(TIMEOUT_S) or not is_held:
                self._result.job_error = _last_line(log.read_text()) or "the cluster has ended its lease"

    def _serve_users(self, until: float) -> None:
        case, result, journal = self._case, self._result, self._folder / "queue.log"
        journal.touch()
        if case.slow is Slow.STALL:
            until = time.monotonic() + case.seconds
        with ThreadPoolExecutor() as pool:
            work = ("queue", "sh", "-c", QUEUED_WORK, str(journal))
            queuers = [pool.submit(self._repeat, until, result.queued, *work) for _ in range(case.queuers)]
            if case.kills_leader:
                self._repeat(time.monotonic() + KILL_AFTER_S, result.commands, "", "true")
                self._kill_leader()
            self._repeat(until, result.commands, "", "true")
        for queuer in queuers:
            queuer.result()
        result.overlaps = count_overlaps(journal.read_text())

    def _kill_leader(self) -> None:
        os.kill(self._service.leader_pid(), signal.SIGKILL)
        killed = time.monotonic()
        self._note("the leader was killed")
        while time.monotonic() < killed + RESUMES_WITHIN_S:
            if self._run(self._result.commands, "", "true"):
                self._result.resumed_s = time.monotonic() - killed
                return

    def _repeat(self, until: float, commands: Commands, name: str, *work: str) -> None:
        while time.monotonic() < until:
            self._run(commands, name, *work)

    def _run(self, commands: Commands, name: str, *work: str) -> bool:
        """Runs one command under the lock `name`, or else under a new one. Returns whether it succeeded in time."""
        began = time.monotonic()
        limit_s = CALL_S * (self._case.queuers if commands is self._result.queued else 1)
        name = name or f"own/{time.monotonic_ns()}"
        with self._start(self._service.locked(name, *work), subprocess.PIPE) as process:
            try:
                output, _ = process.communicate(timeout=limit_s)
                error = f"exit code {process.returncode}: {_last_line(output)}" if process.returncode else ""
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                output, error = "", f"it was still running after {limit_s} s"
        seconds = time.monotonic() - began
        self._note(f"{name} took {seconds:.1f} s. {error or output.strip()}")
        if error:
            commands.errors.append(error)
        else:
            commands.seconds.append(seconds)
        sleep_in_real_time(INTERVAL_S - seconds)
        return not error

    def _start(self, command: list[str], output: IO[str] | int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            env=self._service.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def _note(self, event: str) -> None:
        """Adds a line to the trial's own log, with a time that matches those in the nodes' logs."""
        with (self._folder / "trial.log").open("a") as log:
            log.write(f"{datetime.now(UTC):%H:%M:%S.%f}  {event}\n")


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]


def main() -> None:
    name, service_name, folder, seconds = sys.argv[1:]
    case = CASES[name]
    network = Network(nodes=case.nodes, clients=0)
    with SERVICES[service_name](Path(folder), network, case) as service:
        result = Trial(case, service, network, Path(folder)).run(float(seconds))
    sys.stdout.buffer.write(msgspec.json.encode(result))


if __name__ == "__main__":
    main()
