"""Measures how fast `lockd cron` starts many jobs that are due together, and how much memory it needs for them.

Each round starts the jobs once through a scheduler, and once as separate `lockd run` commands. The scheduler's clock is
faked, so that no round waits for a full minute. The second part measures what the checks of idle schedulers cost the
leader. It needs Linux.
"""

import re
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from bench import harness
from lockd_client import LockdClient
from tests.cron.schedulers import FakeClock, Scheduler, unix
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

SCHEDULE, DUE = "0 4 * * *", unix("2024-01-01T04:00")
WORK = "echo >> starts; exec sleep 600"
FEW_JOBS = 10
START_TIMEOUT_S = 300
SCHEDULERS = 3
LEAP_DAY = "0 4 29 2 *"


def memory(scheduler: Scheduler) -> float:
    """Returns the MiB that a scheduler and all its descendants use: their proportional set sizes and page tables."""
    total = 0
    for pid in [scheduler.process.pid, *(each.pid for each in scheduler.descendants())]:
        text = Path(f"/proc/{pid}/smaps_rollup").read_text() + Path(f"/proc/{pid}/status").read_text()
        total += sum(map(int, re.findall(r"^(?:Pss|VmPTE):\s+(\d+)", text, re.MULTILINE)))
    return total / 1024


def cpu_time(*pids: int) -> float:
    """Returns the seconds of CPU time that some processes have used, by default all descendants including the nodes."""
    nanoseconds = 0
    for pid in pids or [process.pid for process in psutil.Process().children(recursive=True)]:
        with suppress(OSError):
            for file in Path(f"/proc/{pid}/task").glob("*/schedstat"):
                nanoseconds += int(file.read_text().split()[0])
    return nanoseconds / 1e9


class Start(NamedTuple):
    """Contains the seconds until the last job has started, and the CPU time that was used until then."""

    elapsed_s: float
    cpu_s: float


class Jobs:
    """A set of sleeping jobs, which have a folder and a prefix of their own."""

    def __init__(self, parent: Path, count: int, environment: Mapping[str, str]) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=parent))
        self.names = [f"{self.folder.name}/{number}" for number in range(count)]
        self._environment = environment
        self._clock = FakeClock(self.folder / "clock", DUE - 60)
        (self.folder / "starts").touch()
        (self.folder / "crontab").write_text("".join(f"# lockd: {name}\n{SCHEDULE} {WORK}\n" for name in self.names))

    @contextmanager
    def scheduler(self, log: str, under: Sequence[str] = ()) -> Iterator[Scheduler]:
        scheduler = Scheduler(self.folder / "crontab", self.folder / log, self._environment, self._clock, under=under)
        try:
            scheduler.wait_for("lockd cron: connected")
            yield scheduler
        finally:
            scheduler.kill_all()

    def make_due(self) -> Start:
        """Lets the schedulers start the jobs."""
        cpu = cpu_time()
        self._clock.set(DUE)
        return self._await_starts(time.monotonic(), cpu)

    def start_separately(self) -> Start:
        """Starts a `lockd run` for each job, in a session as under the scheduler. Linux shares the CPU by session."""
        cpu = cpu_time()
        began = time.monotonic()
        with ExitStack() as stack:
            for name in self.names:
                command = [sys.executable, "-m", "lockd", "run", name, "--cron", SCHEDULE, "-c", WORK]
                process = subprocess.Popen(
                    command, cwd=self.folder, env=self._environment, stdin=subprocess.DEVNULL, start_new_session=True
                )
                stack.enter_context(process)
                stack.callback(process.kill)
            return self._await_starts(began, cpu)

    def await_waiters(self, client: LockdClient) -> None:
        eventually(lambda: {each.name for each in client.waiters()} >= set(self.names), every_s=0.1)

    def _await_starts(self, began: float, cpu: float) -> Start:
        eventually(lambda: (self.folder / "starts").stat().st_size >= len(self.names), START_TIMEOUT_S, every_s=0.02)
        return Start(time.monotonic() - began, cpu_time() - cpu)


def measure(folder: Path, cluster: Cluster, count: int, rounds: int, under: Sequence[str]) -> dict[str, list[float]]:
    (environment,) = cluster.client_environments(1)
    rows = []
    for _ in range(rounds):
        separate = Jobs(folder, count, environment).start_separately()
        jobs = Jobs(folder, count, environment)
        with jobs.scheduler("running") as first, cluster.client() as client:
            idle = memory(first)
            scheduled = jobs.make_due()
            each_running = (memory(first) - idle) / count
            with jobs.scheduler("waiting") as second:
                jobs.await_waiters(client)
                waiting = memory(second)
        few = Jobs(folder, FEW_JOBS, environment)
        with few.scheduler("few", under) as scheduler:
            few.make_due()
            total = memory(scheduler)
            assert not [line for line in scheduler.lines if "failed" in line or "could not" in line], scheduler.lines
        rows.append(
            {
                f"last of {count} starts, with lockd cron (s)": scheduled.elapsed_s,
                f"last of {count} starts, with separate lockd run commands (s)": separate.elapsed_s,
                "ratio of the two": scheduled.elapsed_s / separate.elapsed_s,
                "ratio of their CPU time, including that of the nodes": scheduled.cpu_s / separate.cpu_s,
                "idle scheduler (MiB)": idle,
                "each running job (MiB)": each_running,
                f"scheduler that waits for {count} jobs (MiB)": waiting,
                f"scheduler with {FEW_JOBS} running jobs (MiB)": total,
            }
        )
    return {title: [row[title] for row in rows] for title in rows[0]}


class Idle(NamedTuple):
    """Contains the percentages of a core that the leader and a scheduler use, and the log entries in a minute."""

    leader: float
    scheduler: float
    entries: float


def observe(cluster: Cluster, seconds: float, schedulers: Sequence[Scheduler] = ()) -> Idle:
    leader = cluster.wait_for_leader()
    pids = [cluster.nodes[leader].pid, *(each.process.pid for each in schedulers)]
    first = cluster.statuses()[leader]
    before = [cpu_time(pid) for pid in pids]
    time.sleep(seconds)
    shares = [100 * (cpu_time(pid) - used) / seconds for pid, used in zip(pids, before, strict=True)]
    last = cluster.statuses()[leader]
    assert last.term == first.term, "the leader has changed"
    return Idle(shares[0], max(shares[1:], default=0), 60 * (last.last_log_index - first.last_log_index) / seconds)


def measure_checks(folder: Path, cluster: Cluster, count: int, rounds: int, seconds: float) -> dict[str, list[float]]:
    """Compares a leader whose jobs have all run once, with and without schedulers that check them on a real clock."""
    names = [f"idle/{number}" for number in range(count)]
    (folder / "crontab").write_text("".join(f"# lockd: {name}\n{LEAP_DAY} true\n" for name in names))
    with cluster.client() as client:
        for name in names:
            client.run_once(name, cron=LEAP_DAY)(lambda: None)()
    rows = []
    for number in range(rounds):
        without = observe(cluster, seconds)
        with ExitStack() as stack:
            schedulers = []
            for index, environment in enumerate(cluster.client_environments(SCHEDULERS)):
                schedulers.append(Scheduler(folder / "crontab", folder / f"idle{number}-{index}", environment, None))
                stack.callback(schedulers[-1].kill_all)
                schedulers[-1].wait_for("lockd cron: connected")
            checked = observe(cluster, seconds, schedulers)
            assert not [line for each in schedulers for line in each.lines if "warning" in line]
        rows.append(
            {
                "leader without schedulers (% of a core)": without.leader,
                f"added by {SCHEDULERS} schedulers with {count} unchanged jobs (% of a core)": (
                    checked.leader - without.leader
                ),
                "each of those schedulers (% of a core)": checked.scheduler,
                "log entries in a minute without them": without.entries,
                "log entries in a minute with them": checked.entries,
                "snapshots so far": sum(len(node.log_events("snapshot created")) for node in cluster.nodes.values()),
            }
        )
    return {title: [row[title] for row in rows] for title in rows[0]}


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--part", choices=("starts", "checks"), help="run only this part")
    parser.add_argument("--jobs", type=harness.count, default=50)
    parser.add_argument("--idle-jobs", type=harness.count, default=1000, help="the jobs that the schedulers check")
    parser.add_argument("--seconds", type=harness.seconds, default=60, help="how long to watch the leader each time")
    parser.add_argument("--rounds", type=harness.count, default=3)
    parser.add_argument(
        "--under",
        type=shlex.split,
        default=[],
        metavar="COMMAND",
        help=f"start the scheduler with {FEW_JOBS} jobs under this, such as 'systemd-run --scope -p MemoryMax=256M'",
    )
    options = parser.parse_args()
    figures: dict[str, list[float]] = {}
    with harness.workspace(options.folder) as folder:
        if options.part != "checks":
            with running(folder / "starts") as cluster:
                figures |= measure(folder, cluster, options.jobs, options.rounds, options.under)
        if options.part != "starts":
            with running(folder / "checks") as cluster:
                figures |= measure_checks(folder, cluster, options.idle_jobs, options.rounds, options.seconds)
    sys.stdout.write("| | median (range) |\n| --- | ---: |\n")
    for title, values in figures.items():
        sys.stdout.write(f"| {title} | {statistics.median(values):.3g} ({min(values):.3g} to {max(values):.3g}) |\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
