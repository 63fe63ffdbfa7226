"""Runs a crontab on three schedulers while they are killed, paused and restarted. Run it with `make crontabs`.

The file is also edited, and lockd's leader is killed. Each due run must succeed once or be reported as missed, and no
two runs of a job may overlap. With a fake clock, the jobs are hourly, and each hour begins when the last one is done.
"""

import argparse
import random
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import psutil

from tests.cron.schedulers import FakeClock, Scheduler, replace_file, unix
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually, sleep_in_real_time

HOSTS = 3
MINUTE_S, HOUR_S = 60, 3600
WORK = """\
exec 9> "$1.lock"
flock --nonblock 9 || echo "overlap $1 $LOCKD_RUN_KEY" >> ledger
sleep "$2"
echo "done $1 $LOCKD_RUN_KEY" >> ledger
"""


def key_of(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M")


def is_sleep(process: psutil.Process) -> bool:
    try:
        return process.name() == "sleep"
    except psutil.NoSuchProcess:
        return False


class Trial:
    """One trial. A round lasts from one time at which jobs can be due to the next."""

    def __init__(self, folder: Path, cluster: Cluster, jobs: int, seed: int, *, is_fake: bool) -> None:
        self.folder, self.cluster, self.random = folder, cluster, random.Random(seed)
        self.clock = FakeClock(folder / "clock", unix("2024-01-01T00:30")) if is_fake else None
        self.round_s = HOUR_S if is_fake else MINUTE_S
        self.steps = {f"job{number}": (1, 2, 3, 5)[number % 4] for number in range(jobs)}
        self.due: set[tuple[str, str]] = set()
        self.crashed_at: set[str] = set()
        self.faults = Counter[str]()
        self.all: list[Scheduler] = []
        self.client = cluster.client()
        (folder / "work").write_text(WORK)
        (folder / "ledger").touch()
        self.write()
        self.hosts = [self.start(host) for host in range(HOSTS)]
        self.await_loaded()

    def close(self) -> None:
        for each in self.all:
            each.kill_all()
        self.client.close()

    def write(self, extra: str = "") -> None:
        lines = [extra]
        for name, step in self.steps.items():
            schedule = f"0 */{step}" if self.clock else f"*/{step} *"
            seconds = 0 if self.clock else self.random.randint(1, 20)
            lines += [f"# lockd: {name}", f"{schedule} * * * sh work {name} {seconds} && echo ok > {name}.out"]
        replace_file(self.folder / "crontab", "\n".join(lines))

    def start(self, host: int) -> Scheduler:
        environment, log = self.cluster.client_environments(HOSTS)[host], self.folder / f"log{len(self.all)}"
        self.all.append(Scheduler(self.folder / "crontab", log, environment, self.clock))
        return self.all[-1]

    def await_loaded(self) -> None:
        for each in self.hosts:
            for name in self.steps:
                each.wait_for(f"{name}: next due")

    # ---- faults: each begins during a round's runs, and returns what ends it in the next round

    def kill_scheduler(self, host: int) -> Callable[[], None]:
        self.hosts[host].send(signal.SIGKILL)
        return lambda: self.restart(host)

    def crash_host(self, host: int) -> Callable[[], None]:
        """Kills all processes of a host, preferably of one that is running a job."""
        is_working = [any(map(is_sleep, each.descendants())) for each in self.hosts]
        host = is_working.index(True) if any(is_working) else host
        self.hosts[host].kill_all()
        self.crashed_at.add(key_of(time.time()))
        return lambda: self.restart(host)

    def pause_scheduler(self, host: int) -> Callable[[], None]:
        self.hosts[host].send(signal.SIGSTOP)
        return lambda: self.hosts[host].send(signal.SIGCONT)

    def stop_scheduler(self, host: int) -> Callable[[], None]:
        assert self.hosts[host].stop() == 0
        return lambda: self.restart(host)

    def restart_all(self, _host: int) -> Callable[[], None]:
        """Stops all schedulers until the next round has begun, so that they must make up for its runs."""
        self.settle(set(self.due))
        assert [each.stop() for each in self.hosts] == [0] * HOSTS
        return lambda: self.restart(*range(HOSTS))

    def edit_file(self, _host: int) -> Callable[[], None]:
        """Replaces one job by another, and then leaves the file with an error for a round."""
        self.settle(set(self.due))
        del self.steps[self.random.choice(sorted(self.steps))]
        self.steps[f"new{self.faults.total()}"] = 1
        self.write()
        self.await_loaded()
        self.write("61 * * * * true")
        return self.write

    def kill_leader(self, _host: int) -> Callable[[], None]:
        leader = self.cluster.wait_for_leader()
        self.cluster.kill(leader)
        return lambda: self.cluster.start(leader)

    def restart(self, *hosts: int) -> None:
        for host in hosts:
            self.hosts[host] = self.start(host)
        self.await_loaded()

    def faults_in_random_order(self) -> Iterator[Callable[[int], Callable[[], None]]]:
        kinds = [self.kill_scheduler, self.pause_scheduler, self.stop_scheduler, self.restart_all]
        kinds += [self.edit_file, self.kill_leader] + ([] if self.clock else [self.crash_host])
        while True:
            yield from self.random.sample(kinds, len(kinds))

    # ---- rounds

    def run(self, rounds: int) -> None:
        faults, heal = self.faults_in_random_order(), None
        for left in reversed(range(rounds)):
            self.begin_round()
            if not self.clock:
                sleep_in_real_time(self.random.uniform(0.5, 8))
            if heal:
                heal()
            if left:
                fault = next(faults)
                self.faults[fault.__name__] += 1
                heal = fault(self.random.randrange(HOSTS))
            if self.clock or not left:
                self.settle(self.due)

    def begin_round(self) -> None:
        now = self.clock.now if self.clock else time.time()
        moment = (int(now) // self.round_s + 1) * self.round_s
        if self.clock:
            self.clock.set(moment)
        else:
            sleep_in_real_time(moment - now)
        place = moment // self.round_s % (24 if self.clock else 60)
        self.due |= {(name, key_of(moment)) for name, step in self.steps.items() if place % step == 0}

    def succeeded(self) -> set[tuple[str, str]]:
        return {(run.name, run.key) for run in self.client.runs() if run.succeeded}

    def reported(self) -> set[tuple[str, str]]:
        """Returns the runs of which a scheduler has said that it did not run them."""
        pattern = re.compile(r"(\w+): (?:did not run |no host ran |(?=\S+ is not made up))(\S+)")
        return {(found[1], found[2]) for each in self.all for found in map(pattern.match, each.lines) if found}

    def settle(self, runs: set[tuple[str, str]]) -> None:
        eventually(lambda: runs <= self.succeeded() | self.reported(), 120, every_s=0.2)

    def check(self) -> str:
        """Checks the ledger and the run records, and returns a summary."""
        succeeded, lines = (
            self.succeeded(),
            [line.split() for line in (self.folder / "ledger").read_text().splitlines()],
        )
        assert [line for line in lines if line[0] != "done"] == []
        done = Counter((name, key) for _, name, key in lines)
        assert succeeded <= done.keys() <= self.due
        # A host can crash between the work and the record of its success.
        repeated = {run for run, count in done.items() if count > 1}
        assert {key for _, key in repeated} <= self.crashed_at, repeated
        missed = self.due - succeeded
        assert missed <= self.reported(), missed
        retried = sum(run.attempts > 1 for run in self.client.runs())
        return (
            f"{len(self.due)} runs were due: {len(succeeded)} succeeded, {retried} of them on a second host, and "
            f"{len(missed)} were reported as missed {sorted(missed)}. {len(repeated)} repeated, and none overlapped. "
            f"Faults: {dict(self.faults)}"
        )


def run_trial(folder: Path, *, jobs: int, rounds: int, seed: int, is_fake: bool) -> str:
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "cluster"))
        trial = Trial(folder, cluster, jobs, seed, is_fake=is_fake)
        stack.callback(trial.close)
        trial.run(rounds)
        return trial.check()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=15)
    parser.add_argument("--jobs", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="lockd-crontabs-"))
    sys.stdout.write(f"seed {arguments.seed}, logs in {folder}\n")
    sys.stdout.flush()
    summary = run_trial(folder, jobs=arguments.jobs, rounds=arguments.minutes, seed=arguments.seed, is_fake=False)
    sys.stdout.write(f"{summary}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
