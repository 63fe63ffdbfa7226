"""Compares lockd's database copy with `mysqldump | mysql`, and measures its memory.

Starts two MariaDB servers on loopback, and fills one with either a few large tables like Ensembl's or many small ones.
The two ways of copying take turns, and ratios are taken within each round. The CPU times are those of both servers, the
client programs and this process together. Stops what it started.
"""

import os
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psutil

from bench import harness
from bench.figures import table, with_range
from lockd.workflows.databases import Address, drop, finalize, fingerprint_of, replace
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import first_column, open_session
from lockd.workflows.databases.preflight import DEFAULT_THREADS, CopyOptions, check_copy
from lockd.workflows.databases.swap import plan_mysql_copy
from tests.support import databases
from tests.support.ports import free_port

FEATURE = """(id INT UNSIGNED PRIMARY KEY, region INT UNSIGNED NOT NULL, first INT UNSIGNED NOT NULL,
    last INT UNSIGNED NOT NULL, strand TINYINT NOT NULL, hit VARCHAR(40) NOT NULL, score FLOAT, identity FLOAT,
    evalue DOUBLE, cigar TEXT, KEY (region, first))"""
FEATURES = """seq, seq DIV 5000, seq * 37 MOD 10000000, seq * 37 MOD 10000000 + 250, 1, MD5(seq), RAND(1) * 1000,
    RAND(2) * 100, POW(10, -40 * RAND(3)), REPEAT(CONCAT(seq MOD 90 + 10, 'M2D'), 8)"""
TABLES = (  # Each has a name, a definition, the values of its rows, and a row count for each MB of the database.
    ("dna_align_feature", f"{FEATURE} ENGINE=MyISAM", FEATURES, 3300),
    ("protein_align_feature", f"{FEATURE} ENGINE=InnoDB", FEATURES, 1500),
    ("dna", "(id INT PRIMARY KEY, sequence LONGTEXT) ENGINE=MyISAM", "seq, REPEAT(MD5(seq), 1000)", 12),
)
SMALL_TABLE = """(id INT PRIMARY KEY AUTO_INCREMENT, name_{0} VARCHAR(40) NOT NULL DEFAULT '', score FLOAT, note TEXT,
    KEY (name_{0})) ENGINE=InnoDB"""
SMALL_ROWS = "seq, MD5(seq), RAND(1), REPEAT('x', seq) FROM seq_1_to_10"
BASELINE = "mysqldump into mysql"
CASES = {
    BASELINE: ("baseline",),
    "lockd, copy alone": ("copy",),
    "lockd, with verification": ("fingerprint", "copy", "verify"),
    "lockd, all steps of a handover": ("rehearsal", "fingerprint", "fingerprint", "checks", "copy", "verify", "swap"),
}
DURABLE = ("--skip-debug-no-sync", "--innodb-flush-log-at-trx-commit=1")
"""These options restore the defaults of MariaDB. Syncing is a large part of the cost of creating a table."""


class Meter:
    """Records the CPU time and the elapsed time of named phases, and the peak memory of this process."""

    def __init__(self, servers: Sequence[psutil.Process]) -> None:
        self.cpu: defaultdict[str, list[float]] = defaultdict(list)
        self.elapsed: defaultdict[str, list[float]] = defaultdict(list)
        self.peak = 0
        self._servers = servers

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        cpu, started = self._cpu_so_far(), time.monotonic()
        yield
        self.cpu[name].append(self._cpu_so_far() - cpu)
        self.elapsed[name].append(time.monotonic() - started)

    def sample_memory(self) -> None:
        self.peak = max(self.peak, psutil.Process().memory_info().rss)

    def _cpu_so_far(self) -> float:
        return sum(os.times()[:4]) + sum(sum(server.cpu_times()[:2]) for server in self._servers)


def start_server(stack: ExitStack) -> tuple[Address, psutil.Process]:
    port = free_port()
    stack.enter_context(databases.mariadb(port, *DURABLE))
    server = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
    with open_session(server) as execute:
        return server, psutil.Process(int(Path(first_column(execute, "SELECT @@pid_file")[0]).read_text()))


def fill_large(megabytes: int, source: Address) -> None:
    with open_session(source) as execute:
        for name, definition, values, rows in TABLES:
            execute(f"CREATE TABLE {name} {definition}")
            execute(f"INSERT INTO {name} SELECT {values} FROM seq_1_to_{rows * megabytes}")
            execute(f"ANALYZE TABLE {name}")


def fill_small(tables: int, definitions: int, source: Address) -> None:
    with open_session(source) as execute:
        for number in range(tables):
            execute(f"CREATE TABLE sample_{number} {SMALL_TABLE.format(number % definitions)}")
            execute(f"INSERT INTO sample_{number} SELECT {SMALL_ROWS}")


def run_baseline(source: Address, target: Address, meter: Meter) -> None:
    with open_session(target.location) as execute:
        execute(f"CREATE DATABASE {target.name}")
    dump, client = (f"--no-defaults -uroot -h127.0.0.1 -P{each.port} {each.name}" for each in (source, target))
    with meter.phase("baseline"):
        subprocess.run(["bash", "-o", "pipefail", "-c", f"mariadb-dump {dump} | mariadb {client}"], check=True)
    drop(target)


def run_lockd(source: Address, target: Address, threads: int, meter: Meter) -> None:
    options = CopyOptions(threads=threads)
    with meter.phase("rehearsal"):
        check_copy(source, target, options).raise_for_problems(source, target)
    with meter.phase("checks"):
        check_copy(source, target, options, rehearse=False)
    with meter.phase("fingerprint"):
        expected = fingerprint_of(source, meter.sample_memory, threads)
    with meter.phase("copy"):
        job = plan_mysql_copy(source, target, "bench", expected, options, Heartbeat(meter.sample_memory, every=0))
        job.fill()
    with meter.phase("verify"):
        job.verify()
    with meter.phase("swap"):
        replace(target, "bench")
        finalize(target, "bench")
    drop(target)


def measure(fillers: Sequence[Callable[[Address], None]], threads: int, rounds: int) -> None:
    with ExitStack() as stack:
        (first, first_process), (second, second_process) = start_server(stack), start_server(stack)
        source, target = first.with_name("source"), second.with_name("target")
        for fill in fillers:
            with open_session(first) as execute:
                version = first_column(execute, "SELECT VERSION()")[0]
                execute(f"CREATE DATABASE {source.name} CHARACTER SET latin1")
            fill(source)
            meter = Meter([first_process, second_process])
            runs = [partial(run_baseline, source, target, meter), partial(run_lockd, source, target, threads, meter)]
            for number in range(rounds):
                for run in reversed(runs) if number % 2 else runs:
                    run()
            found = check_copy(source, target, rehearse=False)
            print(f"\n{version}, {threads} threads, {rounds} rounds")
            print(f"{found.tables} tables, {found.size / 1e6:.0f} MB, peak memory {meter.peak / 2**20:.0f} MiB")
            print(table(["", "CPU (s)", "CPU ratio", "elapsed (s)", "elapsed ratio"], results(meter)))
            steps = (f"{name} {with_range(seconds, 1)}" for name, seconds in meter.elapsed.items())
            print(f"elapsed seconds by step: {', '.join(steps)}", flush=True)
            drop(source)


def results(meter: Meter) -> Iterator[list[str]]:
    for title, phases in CASES.items():
        cells = [title]
        for measured in (meter.cpu, meter.elapsed):
            totals = [sum(times) for times in zip(*(measured[phase] for phase in phases), strict=True)]
            ratios = [total / baseline for total, baseline in zip(totals, measured["baseline"], strict=True)]
            cells += [with_range(totals, 1), with_range(ratios, 2)]
        yield cells


def main() -> None:
    parser = harness.parser(__doc__, has_folder=False)
    shape = parser.add_mutually_exclusive_group()
    shape.add_argument(
        "--megabytes", type=harness.count, default=500, help="size of a database with three large tables"
    )
    shape.add_argument("--tables", type=harness.count, help="copy this many tables of ten rows instead")
    parser.add_argument("--definitions", type=harness.count, help="how many of those tables differ; by default, all do")
    parser.add_argument("--threads", type=harness.count, default=DEFAULT_THREADS, help="the setting copy_threads")
    parser.add_argument("--rounds", type=harness.count, default=1, help="how often each copy is made")
    options = parser.parse_args()
    if options.tables:
        fillers = [partial(fill_small, options.tables, options.definitions or options.tables)]
    else:  # The smaller database shows whether the memory grows.
        fillers = [partial(fill_large, size) for size in (max(options.megabytes // 10, 1), options.megabytes)]
    with harness.workspace():
        measure(fillers, options.threads, options.rounds)


if __name__ == "__main__":
    main()
