"""Measures the CPU time that `lockd cron` and its node need until the scheduler has read the records of all its jobs.

Each side runs its own node and scheduler. The scheduler's clock stands still, so that no job becomes due.
It needs Linux.
"""

import random
import resource
from contextlib import ExitStack
from pathlib import Path

from bench import harness
from bench.figures import table, with_range
from tests.cli.command import FOLDERS
from tests.compatibility.released import as_released
from tests.cron.schedulers import FakeClock, Scheduler, unix
from tests.support.cluster import Cluster, running

NOW = unix("2024-01-01T04:00") + 30
FEW_JOBS = 10
SCHEDULES = (
    "{minute} {hour} * * *",
    "{minute} {hour} * * *",
    "{minute} * * * *",
    "*/{step} * * * *",
    "{minute} */{step} * * *",
    "{minute} {hour} * * {weekday}",
    "{minute} 8-18 * * mon-fri",
    "{minute} {hour} {day} * *",
    "{minute} {hour} {day} 1,4,7,10 *",
    "@daily",
)
OPTIONS = ("", "", "--time-limit 2h", "--attempts 3", "--timezone Europe/London")


def varied_jobs(folder: str, count: int) -> dict[str, str]:
    """Returns the schedules of jobs by their names. They are the same in every run."""
    chance = random.Random(count)
    return {
        f"{folder}/team{number % 20}/job{number}": chance.choice(SCHEDULES).format(
            minute=chance.randrange(60),
            hour=chance.randrange(24),
            day=chance.randint(1, 28),
            weekday=chance.randrange(7),
            step=chance.choice((2, 3, 5, 10, 15)),
        )
        for number in range(count)
    }


def write_crontab(file: Path, jobs: dict[str, str]) -> None:
    lines = (
        f"# lockd: {name} {OPTIONS[number % len(OPTIONS)]}\n{schedule} /opt/jobs/run {name} > /dev/null\n"
        for number, (name, schedule) in enumerate(jobs.items())
    )
    file.write_text("".join(lines))


def record_successes(cluster: Cluster, jobs: dict[str, str]) -> None:
    """Runs each job in the present, which is after the scheduler's time, so that it has nothing to catch up on."""
    with cluster.client() as client:
        for name, schedule in jobs.items():
            client.run_once(name, cron=schedule)(lambda: None)()


def cpu_time(pid: int) -> float:
    """Returns the seconds of CPU time that the living threads of a process have used."""
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def cpu_time_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def start(crontab: Path, cluster: Cluster, code: str, clock: FakeClock) -> tuple[float, float]:
    """Starts and stops a scheduler, and returns its CPU time and that of the node."""
    (environment,) = cluster.client_environments(1)
    log, node = crontab.with_suffix(".log"), cluster.nodes[1].pid
    log.unlink(missing_ok=True)
    own, in_node = cpu_time_of_ended_children(), cpu_time(node)
    scheduler = Scheduler(crontab, log, environment, clock, "--catch-up=0", code=code)
    try:
        scheduler.wait_for("lockd cron: connected")
        in_node = cpu_time(node) - in_node
        assert scheduler.stop() == 0, scheduler.lines
    finally:
        scheduler.kill_all()
    assert not [line for line in scheduler.lines if line.endswith(" is due")], scheduler.lines
    return cpu_time_of_ended_children() - own, in_node


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--jobs", type=harness.count, default=1000)
    parser.add_argument("--rounds", type=harness.count, default=5)
    parser.add_argument("--baseline", default="f9e45a59", help="a commit from release 0.20 on; default: that release")
    options = parser.parse_args()
    rows: list[list[str]] = []
    with harness.workspace(options.folder) as folder, ExitStack() as stack:
        old, clock = harness.code_of(options.baseline, folder), FakeClock(folder / "clock", NOW)
        sides = {
            FOLDERS: stack.enter_context(running(folder / "own", 1)),
            f"{old}:{old / 'pyclient'}": stack.enter_context(
                running(folder / "old", 1, under=lambda _: as_released(old))
            ),
        }
        for count in (options.jobs, FEW_JOBS):
            jobs = varied_jobs(f"cron{len(rows)}", count)
            write_crontab(folder / "crontab", jobs)
            for has_records in (False, True):
                for cluster in sides.values() if has_records else ():
                    record_successes(cluster, jobs)
                rounds = [
                    [start(folder / "crontab", cluster, code, clock) for code, cluster in sides.items()]
                    for _ in range(options.rounds)
                ]
                for place, process in enumerate(("lockd cron", "node")):
                    figures = [(own[place], other[place], own[place] / other[place]) for own, other in rounds]
                    title = f"{count:,} jobs, {'with' if has_records else 'no'} records: {process}"
                    rows.append([title, *(with_range(column, 2) for column in zip(*figures, strict=True))])
        print(table(["CPU time, s", "this checkout", options.baseline, "ratio"], rows))


if __name__ == "__main__":
    main()
