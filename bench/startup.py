"""Measures how long `lockd run x -- true` takes, and compares it with Python's own start or an earlier commit.

The programs run in alternating rounds against a single node on loopback, so background load affects them equally.
"""

import os
import resource
import subprocess
import sys
import time
from pathlib import Path

from bench import harness
from bench.figures import Series, milliseconds, table
from tests.compatibility.released import ROOT, as_released
from tests.support.cluster import running

LOCKD = str(Path(sys.executable).with_name("lockd"))
SCRIPT = "from lockd_client import LockdClient\nwith LockdClient() as client, client.lock('x'): pass"

REFERENCE = "python -c pass"
RUN = "lockd run x -- true"
PYTHON = "a Python script that locks and unlocks"
PROGRAMS = {
    REFERENCE: [sys.executable, "-c", "pass"],
    PYTHON: [sys.executable, "-c", SCRIPT],
    RUN: [LOCKD, "run", "x", "--", "true"],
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
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=40, help="how often each program runs")
    parser.add_argument("--baseline", metavar="COMMIT", help="also time `lockd run` and the script with this commit")
    options = parser.parse_args()
    programs = dict(PROGRAMS)
    baselines = {title: f"{title}, at {options.baseline}" for title in (RUN, PYTHON) if options.baseline}
    with harness.workspace(options.folder) as folder, running(folder, size=1) as cluster:
        earlier = harness.code_of(options.baseline, folder) if options.baseline else ROOT
        for title, baseline in baselines.items():
            programs[title] = [*as_released(ROOT), *PROGRAMS[title]]  # The wrapper costs both sides the same.
            programs[baseline] = [*as_released(earlier), *PROGRAMS[title]]
        elapsed, cpu = ({title: Series(title) for title in programs} for _ in range(2))
        environment = {**os.environ, "LOCKD_ENDPOINTS": cluster.nodes[1].endpoint, "LOCKD_CONFIG": os.devnull}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # An installed package has its bytecode.
        for command in (*PROGRAMS.values(), *programs.values()):
            measure(command, environment)
        for _ in range(options.rounds):
            for title, command in programs.items():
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
        for title in programs
    ]
    print(table(("program", "elapsed, ms", "ratio", "CPU, ms", "ratio"), rows))
    for title, baseline in baselines.items():
        ratio = elapsed[title].ratio_to(elapsed[baseline])
        print(f"\n{title} takes {ratio:.2f} times as long as with {options.baseline}.")


if __name__ == "__main__":
    main()
