"""Measures `lockd cron` when many jobs are due in the same minute on several schedulers, and when it is idle."""

import argparse
import os
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from tests.cron.schedulers import Scheduler
from tests.support.cluster import running

MIB = 2**20


def memory(schedulers: list[Scheduler]) -> int:
    """Returns the proportional set size of the schedulers and all their descendants."""
    total = 0
    for each in schedulers:
        for process in [psutil.Process(each.process.pid), *each.descendants()]:
            with suppress(psutil.Error):
                total += process.memory_full_info().pss
    return total


def cpu_seconds(scheduler: Scheduler) -> float:
    return sum(psutil.Process(scheduler.process.pid).cpu_times()[:2])


def count(schedulers: list[Scheduler], *words: str) -> int:
    return sum(line.split()[1] in words for each in schedulers for line in each.lines)


def measure(folder: Path, jobs: int, hosts: int, seconds: float) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "cluster"))
        due = (int(time.time()) + 40) // 60 * 60 + 60
        schedule = time.strftime("%M %H * * *", time.gmtime(due))
        crontab = folder / "crontab"
        crontab.write_text("".join(f"# lockd: job{each}\n{schedule} sleep {seconds}\n" for each in range(jobs)))
        schedulers = []
        for host, environment in enumerate(cluster.client_environments(hosts)):
            schedulers.append(Scheduler(crontab, folder / f"log{host}", environment, None))
            stack.callback(schedulers[-1].kill_all)
        for each in schedulers:
            each.wait_for("lockd cron: connected")
        idle_from, idle_cpu, idle_memory = time.time(), cpu_seconds(schedulers[0]), memory(schedulers[:1])
        time.sleep(max(0.0, due - 1 - time.time()))
        share = (cpu_seconds(schedulers[0]) - idle_cpu) / (time.time() - idle_from)
        load, peak = os.getloadavg()[0], 0
        while count(schedulers, "finished", "skipped", "failed", "did") < jobs * hosts:
            time.sleep(1)
            peak = max(peak, memory(schedulers))
        with cluster.client() as client:
            records = list(client.runs())
        assert [(run.succeeded, run.attempts) for run in records] == [(True, 1)] * jobs, records
        last = max(run.ended or 0 for run in records) - due
        sys.stdout.write(
            f"idle: {share:.2%} of a core and {idle_memory / MIB:.0f} MiB for one scheduler\n"
            f"{jobs} jobs of {seconds:g} s on {hosts} schedulers (load {load:.1f} before): each succeeded at its first "
            f"attempt, the last after {last:.1f} s. All schedulers used up to {peak / MIB:.0f} MiB together.\n"
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=50)
    parser.add_argument("--schedulers", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1, help="how long each job takes")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="lockd-bench-") as folder:
        measure(Path(folder), arguments.jobs, arguments.schedulers, arguments.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
