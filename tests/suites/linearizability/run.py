"""Provides the command line of the linearizability check.

    make suite NAME=linearizability ARGS='--first 7 --seeds 1'

A seed fixes the order of the faults. It cannot fix how calls interleave, or which node wins an election.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import click

from tests.suites.faults.network import Network, missing_packages, run_isolated
from tests.suites.linearizability.checker import NotLinearizable
from tests.suites.linearizability.trial import run_trial


@click.command(context_settings={"show_default": True})
@click.option("--seeds", type=click.IntRange(1), default=10, help="The number of runs, each on a new cluster.")
@click.option("--first", type=int, default=1, help="The seed of the first run.")
@click.option("--minutes", type=click.FloatRange(0), default=2, help="The minimum length of each run.")
@click.option("--isolated", is_flag=True, hidden=True)
def main(seeds: int, first: int, minutes: float, isolated: bool) -> None:
    """Check that Lock, Unlock, IsLocked and List are linearizable while real nodes are killed, frozen and cut off.

    The check runs in network namespaces of its own, so it needs Linux, and root or user namespaces.
    """
    if missing := missing_packages():
        raise click.ClickException(f"some programs are missing: apt-get install {' '.join(missing)}")
    if not isolated:
        sys.exit(run_isolated("tests.suites.linearizability.run", [*sys.argv[1:], "--isolated"]).returncode)

    folder = Path(tempfile.mkdtemp(prefix="lockd-linearizability-"))
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log every node that is killed.
    os.environ["LOCKD_CONFIG"] = os.devnull
    click.echo(f"after a failure, the history and the logs stay in {folder}")
    network = Network(nodes=3, clients=0)
    for seed in range(first, first + seeds):
        click.echo(f"seed {seed}: ", nl=False)
        try:
            click.echo(run_trial(network, folder / f"seed-{seed}", seed, 60 * minutes))
        except NotLinearizable as error:
            click.echo(f"FAILED\n{error}")
            sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
