"""Provides the command line of the linearizability check.

    make suite NAME=linearizability ARGS='--first 7 --seeds 1'

A seed fixes the order of the faults. It cannot fix how calls interleave, or which node wins an election.
"""

import logging
import os
import shutil
import sys
import tempfile
import textwrap
from pathlib import Path

import click

from tests.suites.faults.network import Network, missing_packages, run_isolated
from tests.suites.linearizability import plants
from tests.suites.linearizability.checker import Undecided
from tests.suites.linearizability.history import Violation
from tests.suites.linearizability.trial import run_trial

PLANTS = [*plants.IN_NODES, *plants.IN_CLIENT]


@click.command(context_settings={"show_default": True})
@click.option("--seeds", type=click.IntRange(1), default=10, help="The number of runs, each on a new cluster.")
@click.option("--first", type=int, default=1, help="The seed of the first run.")
@click.option("--minutes", type=click.FloatRange(0), default=2, help="The minimum length of each run.")
@click.option(
    "--plant",
    type=click.Choice([*PLANTS, "each"]),
    help="Plant a bug, and stop at the first seed that finds it. The command fails if none does.",
)
@click.option("--isolated", is_flag=True, hidden=True)
def main(seeds: int, first: int, minutes: float, plant: str | None, isolated: bool) -> None:
    """Check locks, waits, leases, sessions and lock objects while real nodes are killed, frozen, cut off and slow.

    The check runs in network namespaces of its own, so it needs Linux, and root or user namespaces.
    """
    if missing := missing_packages() + ([] if shutil.which("strace") or not minutes else ["strace"]):
        raise click.ClickException(f"some programs are missing: apt-get install {' '.join(missing)}")
    if not isolated:
        sys.exit(run_isolated("tests.suites.linearizability.run", [*sys.argv[1:], "--isolated"]).returncode)

    folder = Path(tempfile.mkdtemp(prefix="lockd-linearizability-"))
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log every node that is killed.
    os.environ["LOCKD_CONFIG"] = os.devnull
    logging.basicConfig(filename=folder / "clients.log", format="%(asctime)s %(message)s")
    click.echo(f"after a failure, the history and the logs stay in {folder}")
    network = Network(nodes=3, clients=0)
    chosen = range(first, first + seeds)
    if plant is None:
        results = [_all_pass(network, folder, chosen, 60 * minutes)]
    else:
        names = PLANTS if plant == "each" else [plant]
        results = [_is_found(name, network, folder, chosen, 60 * minutes) for name in names]
    if not all(results):
        sys.exit(1)
    shutil.rmtree(folder)


def _all_pass(network: Network, folder: Path, seeds: range, seconds: float) -> bool:
    for seed in seeds:
        click.echo(f"seed {seed}: ", nl=False)
        try:
            click.echo(run_trial(network, folder / f"seed-{seed}", seed, seconds))
        except (Violation, Undecided) as error:
            click.echo(f"FAILED\n{error}")
            return False
    return True


def _is_found(plant: str, network: Network, folder: Path, seeds: range, seconds: float) -> bool:
    """Returns whether a seed finds a planted bug. A crash, a hang or an undecided history does not count."""
    for tries, seed in enumerate(seeds, start=1):
        try:
            with plants.in_this_process(plant):
                run_trial(network, folder / f"{plant}-{seed}", seed, seconds, plants.node_wrapper(plant))
        except Violation as error:
            click.echo(f"{plant}: found by seed {seed}, in run {tries}\n{textwrap.indent(str(error), '  ')}")
            return True
    click.echo(f"{plant}: NOT FOUND")
    return False


if __name__ == "__main__":
    main()
