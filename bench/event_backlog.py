"""Measures what a backlog costs the event service while it only waits: its threads, memory and CPU, and its answers.

Some jobs are in an eHive pipeline that no worker serves. The others are queued: one in ten behind those, and the rest
behind commands that never end. The job database is SQLite, and lockd has one node.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import httpx
import psutil

from bench import harness
from bench.figures import table, with_range
from lockd.workflows.databases import Address
from lockd.workflows.event import Events, Settings
from lockd.workflows.jobs import Database, Jobs
from tests.compatibility.released import ROOT, as_released
from tests.support import databases
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.ports import free_port
from tests.workflows.databases.making import make_empty
from tests.workflows.event.hives import Hive

GENOMES = 500
CALLS = 10
LEASE_LOST = re.compile("job interrupted|could not reach lockd")
START_WITHIN_S = 900.0


def fill(folder: Path, hive: Hive, cluster: Cluster, options: argparse.Namespace) -> None:
    """Writes the lookup files, and submits all events while no service is running."""
    processes = {
        "dump": {"analysis": "dump_dna", "hive_uri": hive.address.uri},
        "index": {"command": "sleep 100000", "secrets": []},
    }
    (folder / "process_lookup.json").write_text(json.dumps(processes))
    (folder / "event_lookup.json").write_text(json.dumps({name: [name] for name in processes}))
    settings = Settings.of({f"{name}_lookup": str(folder / f"{name}_lookup.json") for name in ("event", "process")})
    with closing(Database(f"sqlite:///{folder}/jobs.db")) as database, cluster.client() as client:
        events = Events(settings, Jobs(database), client)
        for number in range(options.in_ehive + options.queued // 10):
            events.submit({"type": "dump", "genome": f"genome_{number % options.in_ehive}"})
        for number in range(options.queued - options.queued // 10):
            events.submit({"type": "index", "genome": f"genome_{number % GENOMES}"})


@contextmanager
def serving(folder: Path, cluster: Cluster, under: Sequence[str]) -> Iterator[tuple[psutil.Process, httpx.Client]]:
    """Runs the service in the folder that fill() has prepared."""
    http = f"127.0.0.1:{free_port()}"
    command = [*under, sys.executable, "-m", "lockd", "event", "serve", "--data-dir", str(folder)]
    command += ["--listen", f"127.0.0.1:{free_port()}", "--http", http, f"--set=jobs_uri=sqlite:///{folder}/jobs.db"]
    environment = {**os.environ, "LOCKD_CONFIG": os.devnull, "LOCKD_ENDPOINTS": ",".join(cluster.endpoints())}
    with (
        (folder / "service.log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as service,
        httpx.Client(base_url=f"http://{http}", timeout=START_WITHIN_S, trust_env=False) as client,
    ):
        try:
            yield psutil.Process(service.pid), client
        finally:
            service.kill()


def milliseconds_of(client: httpx.Client, path: str) -> str:
    return with_range([1000 * client.get(path).raise_for_status().elapsed.total_seconds() for _ in range(CALLS)])


def measure(folder: Path, under: Sequence[str], options: argparse.Namespace) -> dict[str, str]:
    """Starts a service with the whole backlog, and returns its figures."""
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "lockd", 1))
        if options.mariadb:
            stack.enter_context(databases.mariadb(port := free_port()))
            hive = Hive(make_empty(Address.of(f"mysql://root@127.0.0.1:{port}/pipeline")))
        else:
            (folder / "hive.db").touch()
            hive = Hive(Address.of(f"sqlite:///{folder}/hive.db"))
        fill(folder, hive, cluster, options)
        began = time.monotonic()
        service, client = stack.enter_context(serving(folder, cluster, under))
        ready = "SELECT COUNT(*) FROM job WHERE status = 'READY'"
        eventually(lambda: hive.execute(ready)[0][0] >= options.in_ehive, START_WITHIN_S, every_s=1)
        figures = {"seconds until all are in eHive": f"{time.monotonic() - began:.0f}"}
        time.sleep(options.settle)
        processes = {"service": service, "node": psutil.Process(cluster.nodes[1].pid)}
        for process in processes.values():
            process.cpu_percent()
        time.sleep(options.seconds)
        figures |= {f"CPU of the {name}, % of a core": f"{each.cpu_percent():.0f}" for name, each in processes.items()}
        return figures | {
            "threads": str(service.num_threads()),
            "memory, MiB": f"{service.memory_info().rss / 2**20:.0f}",
            "list, ms": milliseconds_of(client, "/v1/jobs"),
            "list of the failed jobs, ms": milliseconds_of(client, "/v1/jobs?states=FAILED"),
            "get, ms": milliseconds_of(client, f"/v1/jobs/dump/{options.in_ehive + 1}"),
            "leases lost": str(len(LEASE_LOST.findall((folder / "service.log").read_text()))),
        }


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--in-ehive", type=harness.count, default=1000)
    parser.add_argument("--queued", type=harness.count, default=10_000)
    parser.add_argument("--settle", type=float, default=90, help="seconds in which the polls of eHive slow down")
    parser.add_argument("--seconds", type=harness.seconds, default=60, help="how long the CPU time is measured")
    parser.add_argument("--mariadb", action="store_true", help="keep the pipeline in MariaDB instead of SQLite")
    parser.add_argument("--baseline", metavar="COMMIT", help="also measure this commit; 0.10 needs a small backlog")
    options = parser.parse_args()
    if options.queued < 10:
        parser.error("--queued must be at least 10")
    with harness.workspace(options.folder) as folder:
        sides = {"this checkout": ["env", f"PYTHONPATH={ROOT}"]}
        if options.baseline:
            sides[options.baseline] = as_released(harness.code_of(options.baseline, folder))
        results = [measure(Path(tempfile.mkdtemp(dir=folder)), under, options) for under in sides.values()]
    head = [f"{options.in_ehive:,} in eHive, {options.queued:,} queued", *sides]
    print(table(head, ([name, *(figures[name] for figures in results)] for name in results[0])))


if __name__ == "__main__":
    main()
