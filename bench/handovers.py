"""Times whole handovers, from submission to success, beside the commands that a user would run instead.

Those commands compare nothing. The ways take turns, and ratios are taken within each round. The MariaDB servers have
their default settings. While a SQLite target is replaced, a reader opens it every 50 ms. Needs Linux.
"""

import argparse
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx

from bench import handover_samples, harness
from bench.figures import caption, table, with_range, write_block
from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from tests.compatibility.released import as_released
from tests.support import databases
from tests.support.cluster import running
from tests.support.ports import free_port
from tests.support.servers import serving
from tests.workflows import mysql_server

NAME = "homo_sapiens_core_100_38"
POLL_S = 0.05
PATIENCE_S = 3600
MAIN_SHAPES = ("innodb", "foreign-key", "myisam", "small-tables", "sqlite-new", "sqlite-replaced")
SHAPES = tuple(dict.fromkeys((*MAIN_SHAPES, "sqlite-wal", *handover_samples.MYSQL)))
DURABLE = ("--skip-debug-no-sync", "--innodb-flush-log-at-trx-commit=1")
"""These options restore the defaults of MariaDB. Syncing is a large part of the cost of creating a table."""
HEADINGS = (
    "database, and the other way",
    "lockd (s)",
    "other (s)",
    "ratio",
    "lockd's memory (MiB)",
    "reader waits (s)",
)


class Case(NamedTuple):
    """A database to copy, the shell commands that can do that, and a function that undoes a copy."""

    source: str
    target: str
    commands: Mapping[str, str]
    reset: Callable[[], None]
    read: Callable[[], None] | None = None


class Cost(NamedTuple):
    """The seconds that one copy took, a reader's longest wait in seconds, and a service's peak memory in MiB."""

    elapsed: float
    reader_wait: float
    memory: float = 0


@contextmanager
def mysql_case(shape: str, options: argparse.Namespace) -> Iterator[Case]:
    with ExitStack() as stack:

        def mariadb() -> Address:
            port = free_port()
            stack.enter_context(databases.mariadb(port, *DURABLE))
            return Address.of_location(f"mysql://root@127.0.0.1:{port}/")

        source = mariadb().with_name(NAME)
        server = stack.enter_context(mysql_server.running(options.mysqld)) if options.mysqld else mariadb()
        handover_samples.fill_mysql(source, shape, options.scale)

        def reset() -> None:
            with open_session(server) as execute:
                execute(f"DROP DATABASE IF EXISTS {NAME}")

        first, second = (f"-u root -h 127.0.0.1 -P {each.port}" for each in (source, server))
        commands = {"mysqldump": f"mariadb-dump --no-defaults {first} -B {NAME} | mariadb --no-defaults {second}"}
        for dumper in options.mydumper or filter(None, [shutil.which("mydumper")]):
            version = subprocess.run([dumper, "--version"], capture_output=True, text=True, check=True).stdout
            dump = f"{dumper} {first} -B {NAME} -o dump -t 4 -r {max(1000, round(400_000 * options.scale))}"
            if "--trx-tables" in subprocess.run([dumper, "--help"], capture_output=True, text=True, check=False).stdout:
                dump += " --trx-tables=0"  # Newer releases refuse MyISAM tables otherwise.
            load = f"{Path(dumper).with_name('myloader')} {second} -d dump -t 4"
            commands[version.partition(",")[0]] = f"rm -rf dump && {dump} && {load}"
        yield Case(source.uri, server.with_name(NAME).uri, commands, reset)


@contextmanager
def sqlite_case(shape: str, scale: float, folder: Path) -> Iterator[Case]:
    source, target = folder / f"{NAME}.db", folder / "staging" / f"{NAME}.db"
    is_new = shape == "sqlite-new"
    target.parent.mkdir()
    handover_samples.fill_sqlite(source, scale)

    def reset() -> None:
        for file in target.parent.iterdir():
            file.unlink()
        if not is_new:
            with closing(sqlite3.connect(shutil.copy(source, target))) as connection:
                connection.execute(f"PRAGMA journal_mode = {'WAL' if shape == 'sqlite-wal' else 'DELETE'}")

    def read() -> None:
        with closing(sqlite3.connect(target, timeout=PATIENCE_S)) as connection:
            connection.execute("SELECT * FROM meta").fetchall()

    backup = f"sqlite3 {source.name} '.backup staging/new' && sqlite3 staging/new 'PRAGMA integrity_check'"
    restore = f"sqlite3 staging/{target.name} '.timeout 60000' '.backup staging/old' '.restore staging/new'"
    commands = {"sqlite3": f"{backup} && {f'mv staging/new staging/{target.name}' if is_new else restore}"}
    yield Case(f"sqlite:///{source}", f"sqlite:///{target}", commands, reset, None if is_new else read)


def timed(case: Case, work: Callable[[], object]) -> Cost:
    ended, waits = threading.Event(), [0.0]

    def keep_reading() -> None:
        while case.read and not ended.wait(POLL_S):
            began = time.monotonic()
            case.read()
            waits.append(time.monotonic() - began)

    case.reset()
    os.sync()
    reader = threading.Thread(target=keep_reading, daemon=True)
    reader.start()
    began = time.monotonic()
    work()
    elapsed = time.monotonic() - began
    ended.set()
    reader.join()
    return Cost(elapsed, max(waits))


def run_command(case: Case, folder: Path, line: str) -> Cost:
    command = ["bash", "-o", "pipefail", "-c", line]
    return timed(case, partial(subprocess.run, command, cwd=folder, stdout=subprocess.DEVNULL, check=True))


def hand_over(case: Case, folder: Path, endpoint: str, under: list[str]) -> Cost:
    """Measures a handover in a new service, which runs under a wrapper command."""
    home, port = folder / f"service-{uuid.uuid4()}", free_port()
    home.mkdir()
    command = [*under, sys.executable, "-m", "lockd", "handover", "serve", "--data-dir", "state"]
    command += ["--listen", f"127.0.0.1:{free_port()}", "--http", f"127.0.0.1:{port}"]

    def answers() -> bool:
        with suppress(httpx.TransportError):
            return http.get("/handovers").is_success
        return False

    def submit_and_wait() -> None:
        request = {"src_uri": case.source, "tgt_uri": case.target, "contact": "ada@example.org", "comment": "timed"}
        id = http.post("/handovers", json=request).raise_for_status().json()
        while (found := http.get(f"/v1/handovers/{id}").json()["handover"])["state"] != "SUCCEEDED":
            if found["state"] == "FAILED":
                sys.exit(f"Error: {found['message']}")
            time.sleep(4 * POLL_S)

    with (
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=PATIENCE_S, trust_env=False) as http,
        serving(command, home, answers, env=os.environ | {"LOCKD_ENDPOINTS": endpoint}) as service,
    ):
        cost = timed(case, submit_and_wait)
        peak = int(Path(f"/proc/{service.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
    return cost._replace(memory=peak / 1024)


def measure(shape: str, case: Case, ways: Mapping[str, Callable[[], Cost]], rounds: int) -> Iterator[list[str]]:
    """Yields a row of the table for each way other than lockd."""
    costs = defaultdict[str, list[Cost]](list)
    for number in range(rounds):
        for name in list(ways)[:: -1 if number % 2 else 1]:
            costs[name].append(ways[name]())
    own = costs.pop("lockd")
    for name, others in costs.items():
        ratios = [ours.elapsed / theirs.elapsed for ours, theirs in zip(own, others, strict=True)]
        seconds = (with_range([cost.elapsed for cost in side], 1) for side in (own, others))
        waits = " and ".join(f"{max(cost.reader_wait for cost in side):.1f}" for side in (own, others))
        memory = f"{max(cost.memory for cost in own):.0f}"
        yield [f"{shape}, {name}", *seconds, with_range(ratios, 2), memory, waits if case.read else ""]


def parse_options() -> argparse.Namespace:
    parser = harness.parser(__doc__)
    parser.add_argument("--shape", choices=SHAPES, action="append", help=f"default: {', '.join(MAIN_SHAPES)}")
    parser.add_argument("--scale", type=harness.seconds, default=1.0, help="1 is about 500 MB, or 2,000 small tables")
    parser.add_argument("--rounds", type=harness.count, default=3, help="how often each copy is made")
    parser.add_argument("--baseline", help="also compare with the handovers of this commit")
    parser.add_argument("--mydumper", action="append", help="a mydumper with myloader beside it; default: that in PATH")
    parser.add_argument(
        "--mysqld", type=Path, help="copy to this MySQL server, which does not sync, instead of MariaDB"
    )
    parser.add_argument("--page", type=Path, help="write the table into this page, such as docs/performance.md")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    shapes = options.shape or MAIN_SHAPES
    if any(shape.startswith("sqlite") for shape in shapes):
        harness.require("sqlite3")
    rows: list[list[str]] = []
    with harness.workspace(options.folder) as top:
        released = options.baseline and as_released(harness.code_of(options.baseline, top))
        for shape in shapes:
            folder = top / shape
            folder.mkdir()
            is_sqlite = shape.startswith("sqlite")
            with (
                running(folder, size=1) as cluster,
                sqlite_case(shape, options.scale, folder) if is_sqlite else mysql_case(shape, options) as case,
            ):
                handover = partial(hand_over, case, folder, cluster.endpoints()[0])
                commands = {name: partial(run_command, case, folder, line) for name, line in case.commands.items()}
                others = commands | ({options.baseline: partial(handover, released)} if released else {})
                found = list(measure(shape, case, {"lockd": partial(handover, []), **others}, options.rounds))
            print(table(HEADINGS, found), end="\n\n", flush=True)
            rows += found
            shutil.rmtree(folder)
        if options.page:
            source = caption("handovers", f"--scale {options.scale:g} --rounds {options.rounds}", top)
            write_block(options.page, "bench/handovers.py", f"{table(HEADINGS, rows)}\n\n{source}")


if __name__ == "__main__":
    main()
