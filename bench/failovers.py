"""Compares this checkout with an earlier commit in the time that a failover takes, and that leases take to expire.

Each commit runs its own nodes and its own client, in network namespaces. This needs Linux, root or user namespaces,
iproute2, nftables and strace. A failover is the longest time for which a client at the leader gets no lock.

killed     the leader gets SIGKILL
frozen     the leader gets SIGSTOP
cut-off    the packets between the leader and its peers are dropped, but the client still reaches it
hung-disk  the leader's syncs never return
expiry     100,000 leases end at the same time in an otherwise idle cluster

Frozen, cut-off and hung leaders mostly wait for random timeouts, so they get many rounds, which run on several clusters
at once. The other parts need the CPU, so there the two commits take turns.

A part is "slower" if the 95 % confidence interval of its ratio lies above 1.1, and "undecided" if the interval contains
1.1. Measure those again with --part and more --rounds. The exit code is 1 if any part is slower.
"""

import argparse
import math
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench import harness
from bench.failover_cluster import CHILD
from bench.figures import ratio_interval, table, trimmed_mean
from tests.compatibility.released import NEWEST, ROOT
from tests.suites.faults.network import isolated, missing_requirements
from tests.support.json_process import JsonProcess

RATIO_MAX = 1.1


class Part(NamedTuple):
    rounds: int
    needs_cpu: bool


PARTS = {
    "killed": Part(24, needs_cpu=True),
    "frozen": Part(72, needs_cpu=False),
    "cut-off": Part(72, needs_cpu=False),
    "hung-disk": Part(48, needs_cpu=False),
    "expiry": Part(4, needs_cpu=True),
}

Pair = Sequence[JsonProcess]
"""The processes that control a cluster of this checkout and one of the baseline, in that order."""


@contextmanager
def controlling(checkout: Path, folder: Path) -> Iterator[JsonProcess]:
    """Starts a cluster and a client of a checkout, and yields the process that controls them."""
    command, environment = isolated([sys.executable, "-c", CHILD, str(checkout), str(folder)])
    with JsonProcess(command, environment=environment | {"PYTHONPATH": str(checkout / "pyclient")}) as process:
        process.call("start")
        yield process
        process.call("stop")


def measure(name: str, pairs: Sequence[Pair], options: argparse.Namespace) -> list[list[float]]:
    """Returns the times of one part in milliseconds, for this checkout and for the baseline."""
    part = PARTS[name]
    rounds = range(options.rounds or part.rounds)
    times: list[list[float]] = [[], []]

    def run(side: int, numbers: Sequence[int]) -> None:
        for number in numbers:
            process = pairs[number % len(pairs)][side]
            if name == "expiry":
                times[side].append(1000 * process.call("expire", leases=options.leases))
            else:
                times[side].append(1000 * process.call("fail_over", fault=name))

    if part.needs_cpu:
        for number in rounds:
            for side in (1, 0) if number % 2 else (0, 1):
                run(side, [number])
    else:
        with ThreadPoolExecutor(2 * len(pairs)) as pool:
            shares = [rounds[first :: len(pairs)] for first in range(len(pairs))]
            for future in [pool.submit(run, side, share) for share in shares for side in (0, 1)]:
                future.result()
    return times


def row(name: str, ours: Sequence[float], theirs: Sequence[float]) -> list[str]:
    low, high = ratio_interval(ours, theirs)
    return [
        name,
        *(f"{trimmed_mean(times):.0f} ({min(times):.0f} to {max(times):.0f})" for times in (ours, theirs)),
        str(len(ours)),
        f"{trimmed_mean(ours) / trimmed_mean(theirs):.2f}",
        f"{low:.2f} to {high:.2f}" if math.isfinite(high) else "",
        "ok" if high <= RATIO_MAX else "slower" if low > RATIO_MAX else "undecided",
    ]


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--baseline", metavar="COMMIT", default=NEWEST, help="default: the latest release")
    parser.add_argument("--part", choices=PARTS, action="append", help="may be given more than once; default: all")
    defaults = ", ".join(f"{part.rounds} for {name}" for name, part in PARTS.items())
    parser.add_argument("--rounds", type=harness.count, help=f"for each commit; default: {defaults}")
    parser.add_argument("--clusters", type=harness.count, default=4, help="of each commit; default: 4")
    parser.add_argument("--leases", type=harness.count, default=100_000, help="default: 100000")
    options = parser.parse_args()
    if steps := missing_requirements(drops_packets=True):
        sys.exit(f"Error: to run this benchmark, {' and '.join(steps)}")
    harness.require("strace")
    rows = []
    with harness.workspace(options.folder) as folder, ExitStack() as stack:
        code = ROOT, harness.code_of(options.baseline, folder)
        pairs = [
            [stack.enter_context(controlling(code[side], folder / f"{side}-{number}")) for side in (0, 1)]
            for number in range(options.clusters)
        ]
        for name in (name for name in PARTS if name in (options.part or PARTS)):
            began = time.monotonic()
            rows.append(row(name, *measure(name, pairs, options)))
            print(f"finished {name} in {time.monotonic() - began:.0f} s, with a ratio of {rows[-1][4]}", flush=True)
    print(table(["ms, trimmed mean", "this checkout", options.baseline, "rounds", "ratio", "95 % interval", ""], rows))
    return 1 if any(cells[-1] == "slower" for cells in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
