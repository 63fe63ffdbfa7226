"""Compares the CPU time of lockd's database copy with that of `mysqldump | mysql`, and measures its memory.

Starts two MariaDB servers on loopback and fills one with tables like Ensembl's, most of them with FLOAT columns. The
CPU times are those of both servers, the client programs and this process together. Stops what it started.
"""

import argparse
import os
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from bench.figures import load, table
from lockd.workflows.databases import Address, drop, fingerprint_of, restore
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
BASELINE = "mysqldump into mysql"
CASES = {
    BASELINE: ("baseline",),
    "lockd, copy alone": ("copy",),
    "lockd, with verification": ("fingerprint", "copy", "verify"),
    "lockd, with all checks of a handover": ("preflight", "fingerprint", "fingerprint", "preflight", "copy", "verify"),
}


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
    stack.enter_context(databases.mariadb(port))
    server = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
    with open_session(server) as execute:
        return server, psutil.Process(int(Path(first_column(execute, "SELECT @@pid_file")[0]).read_text()))


def fill(source: Address, megabytes: int) -> None:
    with open_session(source.location) as execute:
        execute(f"CREATE DATABASE {source.name} CHARACTER SET latin1")
        execute(f"USE {source.name}")
        for name, definition, values, rows in TABLES:
            execute(f"CREATE TABLE {name} {definition}")
            execute(f"INSERT INTO {name} SELECT {values} FROM seq_1_to_{rows * megabytes}")
            execute(f"ANALYZE TABLE {name}")


def run_baseline(source: Address, target: Address, meter: Meter) -> None:
    with open_session(target.location) as execute:
        execute(f"CREATE DATABASE {target.name}")
    dump, client = (f"--no-defaults -uroot -h127.0.0.1 -P{each.port} {each.name}" for each in (source, target))
    with meter.phase("baseline"):
        subprocess.run(["bash", "-o", "pipefail", "-c", f"mariadb-dump {dump} | mariadb {client}"], check=True)
    drop(target)


def run_lockd(source: Address, target: Address, threads: int, meter: Meter) -> None:
    options = CopyOptions(threads=threads)
    with meter.phase("preflight"):
        check_copy(source, target, options)
    with meter.phase("fingerprint"):
        expected = fingerprint_of(source, meter.sample_memory, threads)
    with meter.phase("copy"):
        job = plan_mysql_copy(source, target, "bench", expected, options, Heartbeat(meter.sample_memory, every=0))
        job.fill()
    with meter.phase("verify"):
        job.verify()
    restore(target, "bench")


def measure(megabytes: int, threads: int, rounds: int) -> None:
    with ExitStack() as stack:
        (first, first_process), (second, second_process) = start_server(stack), start_server(stack)
        with open_session(first) as execute:
            print(
                f"{os.cpu_count()} cores, {first_column(execute, 'SELECT VERSION()')[0]}, {threads} threads, {load()}"
            )
        for size in (max(megabytes // 10, 1), megabytes):  # The smaller database shows whether the memory grows.
            source, target = first.with_name("source"), second.with_name("target")
            fill(source, size)
            meter = Meter([first_process, second_process])
            for _ in range(rounds):
                run_baseline(source, target, meter)
                run_lockd(source, target, threads, meter)
            print(f"\n{check_copy(source, target).size / 1e6:.0f} MB of data, peak memory {meter.peak / 2**20:.0f} MiB")
            print(table(["", "CPU (s)", "CPU ratio", "elapsed (s)"], results(meter)), flush=True)
            drop(source)


def results(meter: Meter) -> Iterator[list[str]]:
    for title, phases in CASES.items():
        cpu, elapsed = (sum(statistics.median(of[phase]) for phase in phases) for of in (meter.cpu, meter.elapsed))
        yield [title, f"{cpu:.1f}", f"{cpu / statistics.median(meter.cpu['baseline']):.2f}", f"{elapsed:.1f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="size of the database")
    parser.add_argument("--threads", type=int, default=DEFAULT_THREADS, help="the setting copy_threads")
    parser.add_argument("--rounds", type=int, default=1, help="how often each copy is made; medians are printed")
    options = parser.parse_args()
    if min(options.megabytes, options.threads, options.rounds) < 1:
        parser.error("each option must be at least 1")
    measure(options.megabytes, options.threads, options.rounds)


if __name__ == "__main__":
    main()
