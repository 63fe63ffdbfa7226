"""Measures how long `lockd run x -- true` takes, and compares it with the time that Python needs to import gRPC.

The programs run in alternating rounds against a single node on loopback, so background load affects them equally.
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench.figures import Series, load, milliseconds, table
from tests.support.cluster import running

LOCKD = str(Path(sys.executable).with_name("lockd"))
SCRIPT = "from lockd_client import LockdClient\nwith LockdClient() as client, client.lock('x'): pass"

REFERENCE = "python -c 'import grpc'"
PROGRAMS = {
    REFERENCE: [sys.executable, "-c", "import grpc"],
    "a Python script that locks and unlocks": [sys.executable, "-c", SCRIPT],
    "lockd run x -- true": [LOCKD, "run", "x", "--", "true"],
    "lockd list": [LOCKD, "list"],
    "lockd --version": [LOCKD, "--version"],
}


def children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(command: list[str], environment: dict[str, str]) -> tuple[float, float]:
    """Runs a program, and returns its elapsed time and its CPU time in seconds."""
    began, cpu = time.perf_counter(), children_cpu()
    subprocess.run(command, env=environment, check=True, stdin=subprocess.DEVNULL, capture_output=True)
    return time.perf_counter() - began, children_cpu() - cpu


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=40, help="how often each program runs")
    parser.add_argument("--folder", type=Path, help="where the node keeps its data")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    elapsed, cpu = ({title: Series(title) for title in PROGRAMS} for _ in range(2))
    print(f"before: {load()}")
    with tempfile.TemporaryDirectory(dir=arguments.folder) as folder, running(Path(folder), size=1) as cluster:
        environment = {**os.environ, "LOCKD_ENDPOINTS": cluster.nodes[1].endpoint, "LOCKD_CONFIG": os.devnull}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # An installed package has its bytecode.
        for command in PROGRAMS.values():
            measure(command, environment)
        for _ in range(arguments.rounds):
            for title, command in PROGRAMS.items():
                for series, seconds in zip((elapsed, cpu), measure(command, environment), strict=True):
                    series[title].rounds.append([seconds])
    rows = [
        (
            title,
            milliseconds(elapsed[title].median),
            f"{elapsed[title].ratio_to(elapsed[REFERENCE]):.2f}",
            milliseconds(cpu[title].median),
            f"{cpu[title].ratio_to(cpu[REFERENCE]):.2f}",
        )
        for title in PROGRAMS
    ]
    print(table(("program", "elapsed, ms", "ratio", "CPU, ms", "ratio"), rows))


if __name__ == "__main__":
    main()
