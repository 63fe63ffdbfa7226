"""Runs each recipe of docs/jobs/batch.md on a real Slurm under each process tracking mode. It needs root.

Each job is cancelled, requeued, suspended, timed out or has its lock broken, while another holder waits for that lock.
Its program must get one SIGTERM, unfinished work must not count as done, and nothing may overlap unless lockd says so.
"""

import argparse
import contextlib
import os
import queue
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from fnmatch import fnmatchcase
from pathlib import Path

from lockd_client import LockdClient
from tests.suites.slurm.cells import RECIPES, Cell, matrix, mistakes
from tests.suites.slurm.isolation import run_isolated, set_up_network
from tests.suites.slurm.scheduler import (
    MODES,
    PACKAGES,
    PATH,
    PATIENCE_S,
    Slurm,
    missing_programs,
    obstacle,
    running_slurm,
)
from tests.suites.slurm.trial import SNAKEMAKE, Result, Trial, install_programs
from tests.support.cluster import Cluster
from tests.support.eventually import eventually

AT_ONCE = 5
LOG_LINES = 15


def run_cells(cells: Sequence[Cell], folder: Path, at_once: int) -> Iterator[Result]:
    """Runs the cells, and yields their results as they come.

    The names of a recipe's locks are fixed, so each of its jobs that run at once needs a lockd cluster of its own.
    """
    install_programs(folder / "bin")
    with contextlib.ExitStack() as stack:
        slurms: dict[str, Slurm] = {}
        for mode in {cell.mode for cell in cells}:
            slurms[mode] = stack.enter_context(running_slurm(folder / mode, mode))
        clusters = [stack.enter_context(Cluster(folder / f"lockd{number}", 1)) for number in range(at_once)]
        for cluster in clusters:
            cluster.start()
        idle = {name: queue.SimpleQueue[tuple[Cluster, LockdClient]]() for name in RECIPES}
        for cluster in clusters:
            cluster.wait_until_healthy()
            client = stack.enter_context(cluster.client(timeout=PATIENCE_S))
            client.set_size("licence/solver", 30)
            for each in idle.values():
                each.put((cluster, client))
        for slurm in slurms.values():
            eventually(slurm.is_ready, every_s=0.25)

        def run_cell(cell: Cell) -> Result:
            cluster, client = idle[cell.recipe.name].get()
            try:
                return Trial(cell, folder / str(cell).replace("/", "-"), slurms[cell.mode], cluster, client).run()
            finally:
                idle[cell.recipe.name].put((cluster, client))

        pools = {name: stack.enter_context(ThreadPoolExecutor(at_once)) for name in RECIPES}
        for future in as_completed([pools[cell.recipe.name].submit(run_cell, cell) for cell in cells]):
            yield future.result()


def say(text: str) -> None:
    print(text, flush=True)  # noqa: T201  # This is the program's output.


def report(result: Result) -> None:
    details = result.faults + [result.excused] * bool(result.excused)
    if result.cell.mistake:
        details = [f"expected a fault with '{result.cell.mistake.fault}'", *details]
    if not result.has_passed:
        details += result.log.splitlines()[-LOG_LINES:]
    say("\n    ".join([f"{'passed' if result.has_passed else 'FAILED'} {result.cell}", *details]))


def runnable(cells: list[Cell]) -> list[Cell]:
    """Returns the cells that this machine can run, and says why it cannot run the others."""
    for mode in MODES:
        if why := obstacle(mode):
            say(f"not run: proctrack/{mode}: {why}")
            cells = [cell for cell in cells if cell.mode != mode]
    if not SNAKEMAKE.exists() and any(cell.recipe.name == "snakemake" for cell in cells):
        say("not run: the Snakemake recipe: `make suite NAME=slurm` installs Snakemake")
        cells = [cell for cell in cells if cell.recipe.name != "snakemake"]
    return cells


def run_and_report(cells: list[Cell], at_once: int) -> int:
    set_up_network()
    began, results = time.monotonic(), list[Result]()
    for result in run_cells(runnable(cells), Path(tempfile.gettempdir()), at_once):
        report(result)
        results.append(result)
    failed = sum(not result.has_passed for result in results)
    say(
        f"{len(cells)} cells in {time.monotonic() - began:.0f} s: {len(results) - failed} passed, {failed} failed, "
        f"{len(cells) - len(results)} not run; {sum(bool(result.excused) for result in results)} had an overlap that "
        f"lockd reported, and {sum(bool(result.cell.mistake) for result in results)} were deliberate mistakes"
    )
    return 0 if results and not failed else 1


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.suites.slurm.run", description=__doc__)
    parser.add_argument("--cell", action="append", help="run only these cells, such as 'pgid/*/cancel'; repeatable")
    parser.add_argument("--sample", type=int, metavar="N", help="run only N of the cells")
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample")
    parser.add_argument("--at-once", type=int, default=AT_ONCE, metavar="N", help="run N jobs of each recipe at a time")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    patterns = options.cell or ["*"]
    cells = [cell for cell in mistakes() + matrix() if any(fnmatchcase(str(cell), each) for each in patterns)]
    if not cells:
        parser.error(f"no cell matches; a cell is MODE/RECIPE/EVENT, and the recipes are {', '.join(RECIPES)}")
    if options.sample:
        cells = random.Random(options.seed).sample(cells, min(options.sample, len(cells)))
    if missing_programs() or os.geteuid():
        parser.exit(1, f"This needs root and Slurm: apt-get install {PACKAGES}\n")
    os.environ["PATH"] = PATH
    if options.isolated:
        return run_and_report(cells, options.at_once)
    return run_isolated("tests.suites.slurm.run", [*sys.argv[1:], "--isolated"])


if __name__ == "__main__":
    sys.exit(main())
