"""Compares this checkout with an earlier commit in throughput and in failover times.

Each commit runs its own nodes and its own client. For one shape at a time, both keep their clients connected and take
turns in very short slices, so that they meet the same background load. A round is one slice of each. Identical clusters
can differ for as long as they run, so the whole comparison is repeated in several passes, each with new processes.

A shape is "slower" if the 95 % confidence interval of its median ratio lies below 0.97, and "undecided" if the interval
contains 0.97. Measure those for longer with --shape and --seconds. The exit code is 1 if any shape is slower.
"""

import argparse
import math
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import product
from pathlib import Path

from bench import harness
from bench.checkouts import serving
from bench.compare import HEADLINES, TASKS
from bench.figures import median_interval, table, with_range
from bench.gaps import FAULTS
from bench.loops import one_name, own_names
from bench.workers import NameOf
from tests.compatibility.released import NEWEST, ROOT
from tests.support.json_process import JsonProcess

RATIO_MIN = 0.97
WARM_UP_S = 0.2

SERVICES = {
    "each": "lockd, a client each",
    "shared": "lockd, one client for all tasks",
    "processes": "lockd, a process each",
    "single": "lockd, single calls",
    "spread": "lockd's Redis port",
}
"""The title of each service, by its short name."""

COLUMNS = ("rounds", "median ratio", "95 % interval", "by pass", "ratio of means", "")
"""In the row of a shape, these columns follow its name and its two rates."""

Sides = Sequence[JsonProcess]
"""The processes that run the clients of this checkout and of the baseline, in that order."""


@dataclass
class Shape:
    """A workload, with its results."""

    part: str
    service: str
    tasks: int
    name_of: NameOf
    passes: list[list[tuple[float, float]]] = field(default_factory=list)
    """For each pass, the pairs per second of this checkout and of the baseline in each round."""

    @property
    def name(self) -> str:
        return f"{self.part}/{self.service}/{self.tasks}"

    @property
    def ratios(self) -> list[float]:
        return [ours / theirs for rounds in self.passes for ours, theirs in rounds]

    @property
    def verdict(self) -> str:
        low, high = median_interval(self.ratios)
        return "ok" if low >= RATIO_MIN else "slower" if high < RATIO_MIN else "undecided"

    def measure(self, sides: Sides, seconds: float, slice_s: float) -> None:
        """Adds one pass."""
        call_all(sides, "open", title=SERVICES[self.service], tasks=self.tasks, names=self.name_of.__name__)
        call_all(sides, "run_slice", seconds=WARM_UP_S)
        rounds: list[tuple[float, float]] = []
        end = time.monotonic() + seconds
        while len(rounds) % 2 or not rounds or time.monotonic() < end:
            rates = {side: side.call("run_slice", seconds=slice_s) for side in in_turn(sides, len(rounds))}
            rounds.append((rates[sides[0]], rates[sides[1]]))
        self.passes.append(rounds)
        call_all(sides, "close")

    def row(self) -> list[str]:
        ours, theirs = zip(*(rates for rounds in self.passes for rates in rounds), strict=True)
        low, high = median_interval(self.ratios)
        return [
            self.name,
            *(f"{statistics.median(rates):.0f}" for rates in (ours, theirs)),
            str(len(ours)),
            f"{statistics.median(self.ratios):.3f}",
            f"{low:.3f} to {high:.3f}" if math.isfinite(low) else "",
            " ".join(f"{statistics.median(a / b for a, b in rounds):.2f}" for rounds in self.passes),
            f"{statistics.harmonic_mean(ours) / statistics.harmonic_mean(theirs):.3f}",
            self.verdict,
        ]


def default_shapes() -> Iterator[Shape]:
    for callers, name_of in HEADLINES.values():
        yield Shape("one" if name_of is one_name else "own", "processes", callers, name_of)
    for part in ("own", "tls"):
        yield Shape(part, "each", 1, own_names)
        yield Shape(part, "each", TASKS, own_names)
        yield Shape(part, "shared", TASKS, own_names)
    yield Shape("one", "shared", TASKS, one_name)
    yield Shape("redis", "spread", 1, own_names)
    yield Shape("redis", "spread", TASKS, own_names)


def call_all(sides: Sides, method: str, **arguments: object) -> None:
    for side in sides:
        side.ask(method, **arguments)
    for side in sides:
        side.answer()


def in_turn(sides: Sides, number: int) -> Sides:
    """Returns the sides in the order for a round, which alternates so that a trend favours neither."""
    return sides[::-1] if number % 2 else sides


@dataclass
class Comparison:
    """The plan and the results of a run. `code` has the folders of this checkout and of the baseline."""

    folder: Path
    code: tuple[Path, Path]
    shapes: list[Shape]
    options: argparse.Namespace
    gaps_ms: dict[tuple[str, int], list[float]] = field(default_factory=dict)
    """The failover times, by the fault's title and the number of the side."""

    def run_pass(self, number: int) -> None:
        for tls in ("", "none"):
            shapes = [shape for shape in self.shapes if (shape.part == "tls") == bool(tls)]
            kills = 0 if tls else self.options.kills
            if not shapes and not kills:
                continue
            with tempfile.TemporaryDirectory(dir=self.folder) as data, ExitStack() as stack:
                started = {
                    side: stack.enter_context(serving(self.code[side], Path(data, str(side)), tls=tls))
                    for side in ((1, 0) if number % 2 else (0, 1))
                }
                sides = [started[0], started[1]]
                for shape in shapes:
                    shape.measure(sides, self.options.seconds, self.options.slice)
                for title, kill in product(FAULTS, range(kills)):
                    for side in in_turn(sides, kill):
                        gap_ms = 1000 * side.call("gap", fault=title)
                        self.gaps_ms.setdefault((title, sides.index(side)), []).append(gap_ms)

    def tables(self) -> Iterator[str]:
        both = ["this checkout", self.options.baseline]
        if self.shapes:
            yield table(["pairs per second", *both, *COLUMNS], [shape.row() for shape in self.shapes])
            overall = statistics.geometric_mean(statistics.median(shape.ratios) for shape in self.shapes)
            yield f"The geometric mean of the median ratios is {overall:.3f}."
        if self.gaps_ms:
            lines = [[title, *(with_range(self.gaps_ms[title, side]) for side in (0, 1))] for title in FAULTS]
            yield table([f"ms without a lock, {self.options.passes * self.options.kills} times each", *both], lines)


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--baseline", metavar="COMMIT", default=NEWEST, help="default: the latest release")
    parser.add_argument("--shape", metavar="GLOB", action="append", help="such as 'own/*/1'; may be repeated")
    parser.add_argument("--passes", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--seconds", type=harness.seconds, default=3.0, help="for each shape in each pass; default: 3")
    parser.add_argument(
        "--slice", type=harness.seconds, default=0.06, help="length of a slice in seconds; default: 0.06"
    )
    parser.add_argument("--kills", type=int, default=2, help="times to kill and freeze a leader per pass; default: 2")
    options = parser.parse_args()
    if options.kills < 0:
        parser.error("--kills must be at least 0")
    shapes = [each for each in default_shapes() if any(fnmatchcase(each.name, glob) for glob in options.shape or "*")]
    if not shapes:
        parser.error(f"--shape matches none of {', '.join(each.name for each in default_shapes())}")
    with harness.workspace(options.folder) as folder:
        comparison = Comparison(folder, (ROOT, harness.code_of(options.baseline, folder)), shapes, options)
        began = time.monotonic()
        for number in range(options.passes):
            comparison.run_pass(number)
            print(f"finished pass {number + 1} after {time.monotonic() - began:.0f} s", flush=True)
    print("", *comparison.tables(), sep="\n\n")
    return 1 if any(shape.verdict == "slower" for shape in shapes) else 0


if __name__ == "__main__":
    sys.exit(main())
