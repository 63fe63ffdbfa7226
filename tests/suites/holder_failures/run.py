"""Runs the matrix of holders and failures, and exits with 1 unless every cell passes. It needs Linux.

In each cell a holder's work is under way, the next holder is waiting, and then something fails (see cells.py). The work
must never go on beside the next holder, and must not be recorded as done unless it has finished.
"""

import argparse
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path

from tests.suites.holder_failures.cells import Cell, matrix
from tests.suites.holder_failures.holders import HOLDERS
from tests.suites.holder_failures.plants import PLANTS
from tests.suites.holder_failures.trial import Result, Verdict, run_cell
from tests.suites.holder_failures.work import STOPPING
from tests.support.cluster import running

AT_ONCE = 6
DETAIL_LINES_MAX = 40


def run_cells(cells: Sequence[Cell], plant: str | None = None, at_once: int = AT_ONCE) -> Iterator[Result]:
    """Runs the cells against one real node, several at a time, and yields their results in order."""
    with (
        tempfile.TemporaryDirectory(prefix="lockd-holders-") as folder,
        running(Path(folder), 1) as cluster,
        ThreadPoolExecutor(at_once) as pool,
    ):
        yield from pool.map(lambda cell: run_cell(cluster, cell, plant), cells)


def say(text: str) -> None:
    print(text, flush=True)  # noqa: T201  # This is the program's output.


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.suites.holder_failures.run", description=__doc__)
    parser.add_argument("--holder", action="append", choices=HOLDERS, help="run only this holder; repeatable")
    parser.add_argument("--failure", action="append", help="run only these failures, such as 'kill:*'; repeatable")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order, and how the work reacts to signals")
    parser.add_argument("--sample", type=int, metavar="N", help="run only N of the cells")
    parser.add_argument("--plant", choices=PLANTS, help="plant this fault, which should make cells fail")
    parser.add_argument("--at-once", type=int, default=AT_ONCE, metavar="N", help="run N cells at a time")
    options = parser.parse_args()
    cells = [
        cell
        for cell in matrix(options.seed)
        if cell.holder in (options.holder or HOLDERS)
        and any(fnmatchcase(cell.failure, pattern) for pattern in options.failure or ["*"])
    ][: options.sample]
    if not cells:
        parser.error(f"no cell matches; the failures are {', '.join(sorted({cell.failure for cell in matrix(0)}))}")
    for number in STOPPING:  # Holders would inherit that a signal is ignored, as it is under nohup.
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda _number, _frame: None)
    began, verdicts, repeated = time.monotonic(), Counter[Verdict](), 0
    for result in run_cells(cells, options.plant, options.at_once):
        verdicts[result.verdict] += 1
        repeated += result.set_ups - 1
        say("\n    ".join([f"{result.verdict:13} {result.cell}", *result.detail.splitlines()[:DETAIL_LINES_MAX]]))
    counts = ", ".join(f"{verdicts[verdict]} {verdict}" for verdict in Verdict)
    say(f"{len(cells)} cells in {time.monotonic() - began:.0f} s: {counts}; {repeated} set-ups were repeated")
    return 0 if verdicts[Verdict.PASSED] == len(cells) else 1


if __name__ == "__main__":
    sys.exit(main())
