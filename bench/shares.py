"""Profiles the leader while tasks take and release locks, and reports its CPU time by package.

It starts three nodes on free loopback ports. Time in C functions, such as protobuf and sockets, counts for the package
that calls them. The shares are approximate, because profiling slows Python down more than C, and the time of a
thread that works without the GIL counts for the function that is running meanwhile.
"""

import cProfile
import json
import pstats
import runpy
import signal
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

PACKAGES = ("raft", "machine", "persistence", "access", "server", "serving")
OTHERS = "other Python code"
REST = "gRPC and the event loop"
ROOT = Path(__file__).resolve().parent.parent
TASKS = (1, 64)
WITHIN_S = 60.0

# ---- in the node's process


def run_profiled_node(out: Path, arguments: list[str]) -> None:
    """Runs `python -m lockd`. One SIGUSR2 starts a profile, and the next one ends it and writes the shares to `out`."""
    running: list[tuple[cProfile.Profile, float]] = []

    def toggle(_number: int, _frame: object) -> None:
        if not running:
            # A profile sees the calls of all threads, so its clock must be one that they share.
            running.append((cProfile.Profile(time.process_time), time.process_time()))
            running[0][0].enable()
            return
        profile, began = running.pop()
        profile.disable()
        cpu_s = time.process_time() - began
        new = out.with_suffix(".new")
        new.write_text(json.dumps(shares(profile, cpu_s)))
        new.replace(out)

    signal.signal(signal.SIGUSR2, toggle)
    sys.argv = arguments[2:]
    runpy.run_module("lockd", run_name="__main__", alter_sys=True)


def row_of(file: str) -> str:
    """Returns the row of the table that a source file's time counts for."""
    path = Path(file)
    if path.is_relative_to(ROOT / "lockd"):
        package = path.relative_to(ROOT / "lockd").parts[0]
        return package if package in PACKAGES else OTHERS
    return REST if file == "~" or "grpc" in path.parts else OTHERS


def shares(profile: cProfile.Profile, cpu_s: float) -> dict[str, float]:
    """Returns the fraction of the CPU time that each row of the table took."""
    found: dict[str, float] = defaultdict(float)
    stats: dict[Any, Any] = pstats.Stats(profile).stats  # type: ignore[attr-defined]  # print_stats() reads this.
    for (file, _, _), (_, _, own_s, _, callers) in stats.items():
        if file != "~":
            found[row_of(file)] += own_s
        else:  # a C function
            for (caller, _, _), (_, _, called_s, _) in callers.items():
                found[row_of(caller)] += called_s
    found[REST] += max(0.0, cpu_s - sum(found.values()))  # The profile misses the time between its calls.
    return {part: seconds / cpu_s for part, seconds in found.items()}


# ---- in the benchmark's process


async def leaders_shares(folder: Path, seconds: float) -> str:
    """Returns a table of the leader's CPU time by package, with a column for each number of tasks."""
    from bench.figures import table
    from bench.loops import measure, own_names
    from bench.services import Lockd
    from tests.support.cluster import running
    from tests.support.eventually import eventually

    outs = {id: folder / f"shares{id}.json" for id in (1, 2, 3)}
    found = {}
    with running(
        folder / "three", under=lambda id: [sys.executable, "-m", "bench.shares", "--node", str(outs[id])]
    ) as cluster:
        for tasks in TASKS:
            leader = cluster.wait_until_healthy()
            node, out = cluster.nodes[leader], outs[leader]
            out.unlink(missing_ok=True)
            node.send(signal.SIGUSR2)
            await measure(Lockd(cluster, is_shared=True), tasks, seconds, own_names)
            node.send(signal.SIGUSR2)
            eventually(out.exists, WITHIN_S)
            found[tasks] = json.loads(out.read_text())
    parts = [*PACKAGES, OTHERS, REST]
    rows = [[part, *(f"{100 * found[tasks].get(part, 0):.0f} %" for tasks in TASKS)] for part in parts]
    return table(["tasks", *map(str, TASKS)], rows)


def main() -> int:
    import uvloop

    from bench import harness

    parser = harness.parser(__doc__)
    parser.add_argument("--seconds", type=harness.seconds, default=5.0, help="default: 5")
    options = parser.parse_args()
    with harness.workspace(options.folder) as folder:
        print(uvloop.run(leaders_shares(folder, options.seconds)))
    return 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--node"]:
        run_profiled_node(Path(sys.argv[2]), sys.argv[3:])
    else:
        sys.exit(main())
