"""The soak test of `make trial`: runs every operator's procedure and fault in random order on a cluster under load.

    python -m tests.soak.run --minutes 30 --seed 7

No call may fail, no lock may be lost, and no lock may have two holders. A seed fixes the operations and their order.
"""

import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import click

from tests.compatibility.released import unpack_code
from tests.integration.checks import check_holds, milliseconds
from tests.soak.hosts import Clock
from tests.soak.mistakes import CarelessOperator
from tests.soak.operations import RELEASE, UPGRADE, Operator
from tests.support.load import LoadProcesses
from tests.support.workloads import STEADY_PROCESSES, steady, steady_interval_s


class Trial:
    """Runs an operator's operations one after another, and checks the cluster and the load after each."""

    def __init__(self, operator: Operator, load: LoadProcesses, rng: Random) -> None:
        self.operator, self.load, self._chance = operator, load, rng
        self.done: Counter[str] = Counter()
        """How often each operation has been run."""
        self.longest_gap_s, self.longest_at = 0.0, ""
        """The longest interval in which no lock was granted, and the operation during which it occurred."""
        self._began = time.monotonic()
        self._next: list[str] = []

    @property
    def took_s(self) -> float:
        return time.monotonic() - self._began

    def run(self, seconds: float = 0.0) -> None:
        """Upgrades the cluster, then runs operations for `seconds`, and at least until each has been run once."""
        self.do(UPGRADE)
        while self.took_s < seconds or self.done.keys() != self.operator.operations.keys():
            self.do(self._choose())

    def _choose(self) -> str:
        """Picks the next operation. Each runs once before any is repeated, unless it must wait for a suitable cluster
        size.
        """
        while not (able := [name for name in self._next if self.operator.can(name)]):
            self._next += self._chance.sample([*self.operator.operations], len(self.operator.operations))
        self._next.remove(able[0])
        return able[0]

    def do(self, name: str) -> None:
        began = self.took_s
        click.echo(f"{began // 60:3.0f}:{began % 60:04.1f}  {name}: ", nl=False)
        what = self.operator.operations[name]()
        self.operator.check_health()
        tally, gap_s = self.load.check()
        self.done[name] += 1
        if gap_s > self.longest_gap_s:
            self.longest_gap_s, self.longest_at = gap_s, name
        click.echo(
            f"{what}; {self.took_s - began:.1f} s, {tally.calls} calls, {tally.retries} retries, "
            f"the longest took {milliseconds(tally.longest_s)}; no lock for {milliseconds(gap_s)}"
        )

    def end(self) -> None:
        """Stops the load, and asserts that the cluster holds exactly the locks that the callers kept."""
        self.load.stop()
        self.operator.check_quotas()
        check_holds(self.operator.cluster, self.load.held)

    def report(self) -> str:
        total, locks, seconds = self.load.total, self.load.ledger.grants, self.took_s
        return "\n".join(
            [
                f"{sum(self.done.values())} operations in {seconds:.0f} s: "
                + ", ".join(f"{count} {name}" for name, count in sorted(self.done.items())),
                f"{locks} locks taken, renewed and released, {locks / seconds:.0f} a second; {total.refusals} refused",
                f"{total.calls} calls, none failed, {total.retries} retries; the longest took {total.longest_s:.1f} s",
                f"the longest time without a new lock: {self.longest_gap_s:.1f} s ({self.longest_at})",
                "no lock was lost, and none had two holders",
            ]
        )


@contextmanager
def started(folder: Path, seed: int, locks_per_second: float, released: Path) -> Iterator[Trial]:
    """Starts a cluster under load, and yields its trial. `released` is the folder with the code of `RELEASE`."""
    rng = Random(seed)
    operator = CarelessOperator(folder, rng, released)
    with operator.cluster as cluster:
        try:
            operator.begin()
            environments = cluster.client_environments(STEADY_PROCESSES, operator.endpoints)
            with LoadProcesses(steady, environments, interval_s=steady_interval_s(locks_per_second)) as load:
                yield Trial(operator, load, rng)
        finally:
            cluster.nodes = operator.nodes  # Leaving the block must end every node, and show every log.


@click.command()
@click.option("--minutes", default=5.0, help="How long to run. Default: 5.")
@click.option("--seed", type=int, help="Seed for the operations and their order. Default: random.")
@click.option("--rate", default=500.0, help="Locks to take per second. Default: 500.")
def main(minutes: float, seed: int | None, rate: float) -> None:
    """Run every operator's procedure and fault in random order on a cluster, while clients take locks."""
    if Clock.library() is None:
        raise click.ClickException("this needs libfaketime: apt-get install libfaketime")
    seed = Random().randrange(10_000) if seed is None else seed
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log every node that is killed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Unwind the stack, so that no node is left running.
    folder = Path(tempfile.mkdtemp(prefix="lockd-trial-"))
    click.echo(f"seed {seed}, logs in {folder}")
    released = unpack_code(RELEASE, folder / RELEASE)
    with started(folder / "cluster", seed, rate, released) as trial:
        trial.run(60 * minutes)
        trial.end()
        click.echo(trial.report())
    shutil.rmtree(folder)  # After a failure the folder is kept for inspection.


if __name__ == "__main__":
    main()
