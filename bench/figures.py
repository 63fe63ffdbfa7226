"""Summarises measured times, and formats tables and a description of the machine."""

import importlib.metadata
import math
import os
import platform
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path

import psutil

from lockd.persistence.leveldb import plyvel

BUSY_OVER_S = 1.0
RESAMPLES = 2000

SHOWN = ("grpcio", "h2", "protobuf", "uvloop", plyvel.__name__.replace("_", "-"))


@dataclass(eq=False)
class Series:
    """The latencies of one kind of call. `rounds` has a list of seconds for each round."""

    title: str
    rounds: list[list[float]] = field(default_factory=list)

    @property
    def all(self) -> list[float]:
        return sorted(seconds for one in self.rounds for seconds in one)

    @property
    def median(self) -> float:
        return statistics.median(self.all)

    def percentile(self, part: float) -> float:
        values = self.all
        return values[min(len(values) - 1, int(part * len(values)))]

    def ratio_to(self, reference: Series) -> float:
        """Returns the median ratio of the two series over the rounds, which cancels out load that slows a whole
        round.
        """
        pairs = zip(self.rounds, reference.rounds, strict=True)
        return statistics.median(statistics.median(mine) / statistics.median(other) for mine, other in pairs)


def milliseconds(seconds: float) -> str:
    return f"{1000 * seconds:.3f}"


def with_range(values: Sequence[float], digits: int = 0) -> str:
    """Formats the median, followed by the minimum and maximum if they differ."""
    median, low, high = (f"{value:.{digits}f}" for value in (statistics.median(values), min(values), max(values)))
    return median if low == high else f"{median} ({low} to {high})"


def two_digits(value: float) -> str:
    """Formats a number with two significant digits, such as 1,300, 27 or 0.50."""
    scientific = f"{value:.1e}"
    exponent = int(scientific.partition("e")[2])
    return f"{float(scientific):,.{max(0, 1 - exponent)}f}"


def rounded_range(values: Sequence[float]) -> str:
    """Formats values as `with_range()` does, but with two significant digits. No values give an empty string."""
    if not values:
        return ""
    median, low, high = map(two_digits, (statistics.median(values), min(values), max(values)))
    return median if low == high else f"{median} ({low} to {high})"


def median_interval(values: Sequence[float]) -> tuple[float, float]:
    """Returns a 95 % confidence interval of the median, for any distribution. It is infinite below six values."""
    ordered, size = [-math.inf, *sorted(values), math.inf], len(values)
    tails = accumulate(math.comb(size, below) for below in range(size))
    rank = sum(40 * tail <= 2**size for tail in tails)
    return ordered[rank], ordered[-1 - rank]


def trimmed_mean(values: Sequence[float]) -> float:
    """Returns the mean without the lowest and the highest tenth. Unlike the median, it is steady with two peaks."""
    cut = len(values) // 10
    return statistics.fmean(sorted(values)[cut : len(values) - cut])


def ratio_interval(these: Sequence[float], those: Sequence[float]) -> tuple[float, float]:
    """Returns a 95 % bootstrap interval for the ratio of two trimmed means. It is infinite below four values each."""
    if min(len(these), len(those)) < 4:
        return 0.0, math.inf
    rng = random.Random(0)
    ratios = [
        trimmed_mean(rng.choices(these, k=len(these))) / trimmed_mean(rng.choices(those, k=len(those)))
        for _ in range(RESAMPLES)
    ]
    low, *_, high = statistics.quantiles(ratios, n=40)
    return low, high


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a Markdown table."""
    lines = [head, ["---", *["---:"] * (len(head) - 1)], *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def caption(name: str, arguments: str, folder: Path) -> str:
    """Returns the sentences that give a table's command, commit, date and machine."""
    git = ["git", "-C", str(Path(__file__).parent), "rev-parse", "--short=8", "HEAD"]
    commit = subprocess.run(git, capture_output=True, text=True, check=False).stdout.strip() or "unknown"
    command = f"make bench NAME={name} ARGS='{arguments}'"
    return (
        f"Measured with `{command}` at commit `{commit}` on {time.strftime('%Y-%m-%d')}.\nMachine: {machine(folder)}."
    )


def write_block(page: Path, source: str, text: str) -> None:
    """Replaces the block of a page that begins with a comment naming `source`."""
    begin, end = f"<!-- {source} -->", "<!-- end -->"
    before, found, rest = page.read_text().partition(begin)
    _, ended, after = rest.partition(end)
    if not (found and ended):
        sys.exit(f"{page} has no place for this part: it lacks the line {end if found else begin}")
    page.write_text(f"{before}{begin}\n\n{text}\n\n{end}{after}")


def load() -> str:
    """Describes how busy the machine is during one second. Call it while the benchmark itself is idle."""
    busy = psutil.cpu_percent(BUSY_OVER_S)
    one, five, _ = os.getloadavg()
    return f"cores {busy:.0f} % busy, load average {one:.2f} (5 min: {five:.2f})"


def machine(folder: Path) -> str:
    """Describes the machine, the library versions, and the file system of `folder`, where the nodes keep their data."""
    versions = ", ".join(f"{name} {importlib.metadata.version(name)}" for name in SHOWN)
    return (
        f"{os.cpu_count()} cores, {platform.system()} {platform.release()}, state on {file_system(folder)}, "
        f"Python {platform.python_version()}, {versions}"
    )


def file_system(folder: Path) -> str:
    """Returns the type of the folder's file system. On tmpfs a synced write is free, so the results mean little."""
    home = str(folder.resolve())
    inside = [
        part
        for part in psutil.disk_partitions(all=True)
        if home == part.mountpoint or home.startswith(part.mountpoint.rstrip("/") + "/")
    ]
    return max(inside, key=lambda part: len(part.mountpoint)).fstype if inside else "an unknown file system"
