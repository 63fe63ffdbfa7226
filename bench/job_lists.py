"""Measures how the event service's lists depend on the number of finished jobs in SQLite.

Two processes take turns, and each job has 1 KB of output. In both histories 20 jobs of the first process have failed,
at even distances. The two are measured in turn, in CPU time and without the network.
"""

import json
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from bench import harness
from bench.figures import table, with_range
from lockd.workflows.event import Events, Settings, State
from lockd.workflows.event.values import KIND, stored_states
from lockd.workflows.jobs import Database, Jobs
from lockd_client import LockdClient
from tests.support.ports import free_port
from tests.workflows.jobs.history import PROCESSES, add_finished_jobs

SHORT = 1000
FAILURES = 20
LISTS: dict[str, tuple[list[State], dict[str, str]]] = {
    "a process's failed jobs": ([State.FAILED], {"process": "dump"}),
    "the same, if it has none": ([State.FAILED], {"process": "index"}),
    "a process's complete jobs": ([State.COMPLETE], {"process": "dump"}),
    "one job of a process": ([], {"process": "dump", "job": "2"}),
    "all jobs": ([], {}),
}


@contextmanager
def service(folder: Path, count: int) -> Iterator[Events]:
    """Yields an event service with this many finished jobs. It never connects to lockd."""
    folder.mkdir()
    (folder / "process.json").write_text(json.dumps({name: {"command": "true"} for name in PROCESSES}))
    (folder / "event.json").write_text(json.dumps({"changed": PROCESSES}))
    settings = Settings.of({f"{name}_lookup": str(folder / f"{name}.json") for name in ("event", "process")})
    with (
        closing(Database(f"sqlite:///{folder}/jobs.db")) as database,
        LockdClient(f"127.0.0.1:{free_port()}") as client,
    ):
        add_finished_jobs(database, count, lambda number: number % (count // FAILURES) == 0, "x" * 1000)
        yield Events(settings, Jobs(database), client)


def milliseconds_of(events: Events, states: list[State], labels: Mapping[str, str]) -> float:
    began = time.thread_time()
    events.jobs.list(kind=KIND, states=stored_states(states), labels=labels, limit=100)
    return 1000 * (time.thread_time() - began)


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--jobs", type=harness.count, default=100_000, help="the length of the long history")
    parser.add_argument("--rounds", type=harness.count, default=31)
    options = parser.parse_args()
    if options.jobs % SHORT:
        parser.error(f"--jobs must be a multiple of {SHORT}")
    rows = []
    with (
        harness.workspace(options.folder) as folder,
        service(folder / "short", SHORT) as short,
        service(folder / "long", options.jobs) as long,
    ):
        for name, filters in LISTS.items():
            pairs = [[milliseconds_of(each, *filters) for each in (short, long)] for _ in range(options.rounds)]
            times = [with_range(side, 1) for side in zip(*pairs, strict=True)]
            rows.append([name, *times, with_range([second / first for first, second in pairs], 2)])
    print(table(["first page of", f"{SHORT:,} jobs, ms", f"{options.jobs:,} jobs, ms", "ratio"], rows))


if __name__ == "__main__":
    main()
