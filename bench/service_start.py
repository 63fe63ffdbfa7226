"""Measures how a restart of each workflow service depends on the number of finished jobs in SQLite.

At its first start, a service runs one job that fails and one that succeeds. Their rows are then multiplied, so that one
job in 20 has failed. The short history has a tenth of the jobs, and the two are restarted in turn.
"""

import json
import resource
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from shutil import copytree

import httpx

from bench import harness
from bench.figures import table, with_range
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.workflows.handover import samples

FILES = {
    "event_lookup.json": {"changed": ["dump"]},
    "process_lookup.json": {"dump": {"command": ["sh", "-c", "seq 250; test $EVENT_GENOME = genome_1"]}},
    "checks.yml": [{"name": "Genes", "expects": "genes", "value": "SELECT COUNT(*) FROM gene", "at_least": 1}],
}


@contextmanager
def serving(kind: str, data: Path, cluster: Cluster) -> Iterator[httpx.Client]:
    """Starts a service, and yields a client as soon as it has answered a request for its newest jobs."""
    port = free_port(beside=1)
    command = [sys.executable, "-m", "lockd", kind, "serve", f"--listen=127.0.0.1:{port}", f"--data-dir={data}"]
    environment = cluster.environment() | {"LOCKD_ENDPOINTS": cluster.nodes[1].endpoint, "DC_URI": "checks.yml"}
    log = data.with_suffix(".log")

    def answers() -> bool:
        assert process.poll() is None, log.read_text()
        with suppress(httpx.ConnectError):
            return http.get("/v1/jobs" if kind == "event" else "/v1/handovers").is_success
        return False

    with (
        log.open("w") as output,
        httpx.Client(base_url=f"http://127.0.0.1:{port + 1}", timeout=TIMEOUT_S, trust_env=False) as http,
        subprocess.Popen(command, cwd=data.parent, env=environment, stdout=output, stderr=output) as process,
    ):
        try:
            eventually(answers, every_s=0.05)
            yield http
        finally:
            process.terminate()


def run_two_jobs(kind: str, data: Path, cluster: Cluster) -> None:
    with serving(kind, data, cluster) as http, closing(sqlite3.connect(data / "jobs.db")) as database:
        for genes in (0, 1):
            body = {"type": "changed", "genome": f"genome_{genes}"}
            if kind == "handover":
                source = samples.sqlite(data / str(genes) / f"{samples.CORE}.db", genes=genes)
                body = {"src_uri": source.uri, "tgt_uri": f"sqlite:///{data}/", "contact": "a@b.org", "comment": "new"}
            http.post("/jobs", json=body).raise_for_status()
        states = "SELECT state FROM lockd_jobs ORDER BY number"
        eventually(lambda: database.execute(states).fetchall() == [("FAILED",), ("SUCCEEDED",)], every_s=0.1)


def multiply(data: Path, count: int) -> None:
    """Copies the two jobs, with their labels, marks and reports, until there are `count`."""
    with closing(sqlite3.connect(data / "jobs.db")) as database, database:
        database.execute("CREATE TEMP TABLE copies (new, old)")
        database.executemany("INSERT INTO copies VALUES (?, ?)", ((n, 2 if n % 20 else 1) for n in range(3, count + 1)))
        for name, key, changes in (
            ("lockd_jobs", "number", {"number": "new", "id": "new || id"}),
            ("lockd_job_labels", "abs(job)", {"job": "new * job / old"}),
            ("lockd_job_reports", "job", {"job": "new", "id": "NULL"}),
        ):
            columns = ", ".join(changes.get(row[1], row[1]) for row in database.execute(f"PRAGMA table_info({name})"))
            database.execute(f"INSERT INTO {name} SELECT {columns} FROM copies CROSS JOIN {name} ON {key} = old")


def restart(kind: str, data: Path, cluster: Cluster) -> tuple[float, float]:
    """Returns the seconds until a service answers, and the megabytes that it writes until it has stopped again."""
    blocks = resource.getrusage(resource.RUSAGE_CHILDREN).ru_oublock
    began = time.monotonic()
    with serving(kind, data, cluster):
        seconds = time.monotonic() - began
    return seconds, (resource.getrusage(resource.RUSAGE_CHILDREN).ru_oublock - blocks) * 512 / 1e6


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--jobs", type=harness.count, default=180_000, help="the length of the long history")
    parser.add_argument("--rounds", type=harness.count, default=5)
    options = parser.parse_args()
    counts = (options.jobs // 10, options.jobs)
    rows = []
    with harness.workspace(options.folder) as folder, running(folder, 1) as cluster:
        for name, content in FILES.items():
            (folder / name).write_text(json.dumps(content))
        for kind in ("event", "handover"):
            run_two_jobs(kind, folder / kind, cluster)
            histories = [copytree(folder / kind, folder / f"{kind}-{count}") for count in counts]
            for data, count in zip(histories, counts, strict=True):
                multiply(data, count)
            pairs = [[restart(kind, data, cluster) for data in histories] for _ in range(options.rounds)]
            figures = [(short, long, long / short, written) for (short, _), (long, written) in pairs]
            rows.append([kind, *(with_range(column, 2) for column in zip(*figures, strict=True))])
        print(table(["service", *(f"{count:,} jobs, s" for count in counts), "ratio", "MB written"], rows))


if __name__ == "__main__":
    main()
