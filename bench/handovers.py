"""Measures the throughput and memory of the handover service when a thousand handovers are submitted at once.

It starts a lockd node and `lockd handover serve` on free loopback ports. Each handover copies a small SQLite database
of its own.
"""

import argparse
import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import psutil

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from bench.figures import load, machine  # noqa: E402  # These imports need the path set above.
from tests.support.cluster import running  # noqa: E402
from tests.support.eventually import eventually  # noqa: E402
from tests.support.ports import free_port  # noqa: E402

SUBMITTERS = 8
READY_WITHIN_S = 60.0
MIB = 2**20


@contextmanager
def service(folder: Path, lockd: str) -> Iterator[tuple[str, psutil.Process]]:
    """Runs the handover service, and yields its URL and its process."""
    grpc, http = free_port(), free_port()
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "LOCKD_ENDPOINTS": lockd,
        "LOCKD_CONFIG": os.devnull,
    }
    environment["STAGING_URI"] = f"sqlite:///{folder}/staging/"
    (folder / "staging").mkdir()
    command = [sys.executable, "-m", "lockd", "handover", "serve", "--log-level", "warning"]
    command += ["--listen", f"127.0.0.1:{grpc}", "--http", f"127.0.0.1:{http}"]
    process = subprocess.Popen(command, cwd=ROOT, env=environment)
    url = f"http://127.0.0.1:{http}"
    try:
        eventually(lambda: answers(url), READY_WITHIN_S)
        yield url, psutil.Process(process.pid)
    finally:
        process.terminate()
        process.wait()


def answers(url: str) -> bool:
    try:
        ask(f"{url}/readyz")
    except OSError:
        return False
    return True


def ask(url: str, given: dict[str, str] | None = None) -> Any:
    request = urllib.request.Request(url, None if given is None else json.dumps(given).encode())
    request.add_header("Content-Type", "application/json")
    with urllib.request.urlopen(request, timeout=120) as answer:
        return answer.read()


def make(folder: Path, number: int) -> dict[str, str]:
    """Creates a source database, and returns the request that hands it over."""
    path = folder / "sources" / f"species{number}_core_100_1.db"
    path.parent.mkdir(exist_ok=True)
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("CREATE TABLE meta (meta_id INTEGER PRIMARY KEY, meta_key TEXT, meta_value TEXT)")
        connection.execute("INSERT INTO meta VALUES (1, 'schema_version', '100')")
        connection.execute("INSERT INTO meta VALUES (2, 'species.division', 'EnsemblVertebrates')")
    return {"src_uri": f"sqlite:///{path}", "contact": "ada@example.org", "comment": f"number {number}"}


def succeeded(url: str) -> int:
    lines = ask(f"{url}/metrics").decode().splitlines()
    return int(float(next(line.split()[-1] for line in lines if 'state="succeeded"' in line.lower())))


def measure(count: int, every_s: float) -> None:
    with tempfile.TemporaryDirectory(prefix="lockd-handovers-") as name, running(Path(name) / "lockd", 1) as cluster:
        folder = Path(name)
        print(machine(folder))
        print(load())
        given = [make(folder, number) for number in range(count)]
        with service(folder, cluster.endpoints()[0]) as (url, process):
            began = time.monotonic()
            with ThreadPoolExecutor(SUBMITTERS) as pool:
                list(pool.map(lambda each: ask(f"{url}/v1/handovers", each), given))
            print(f"{count} submitted in {time.monotonic() - began:.0f} s")
            print("   s   done  a second   memory   threads   list of 100")
            last, at = 0, began
            while last < count:
                time.sleep(every_s)
                now, done = time.monotonic(), succeeded(url)
                ask(f"{url}/v1/handovers?page_size=100")
                listed = time.monotonic() - now
                print(
                    f"{now - began:4.0f} {done:6} {(done - last) / (now - at):9.1f}"
                    f" {process.memory_info().rss / MIB:5.0f} MiB {process.num_threads():9} {listed * 1000:9.0f} ms",
                    flush=True,
                )
                last, at = done, now
        left = len(list(cluster.client().list()))
        print(f"locks that are left: {left}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--every", type=float, default=10.0, metavar="SECONDS", help="interval between progress lines")
    options = parser.parse_args()
    measure(options.count, options.every)


if __name__ == "__main__":
    main()
