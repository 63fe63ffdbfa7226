"""Provides the command line of the fault runner.

    make faults NAME=partitions ARGS='--nodes 5 --seed 7'
    make faults ARGS='--fault members --fault fill-disk --workload redis --workload semaphores'

A seed fixes the faults, their order and their durations. It cannot fix which node wins an election.
"""

import os
import shutil
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import click

from tests.suites.faults.kinds.catalog import FAULTS, GROUPS
from tests.suites.faults.kinds.hosts import Clock
from tests.suites.faults.network import missing_packages, run_isolated
from tests.suites.faults.plans import PRESETS, Plan, carry_out
from tests.suites.faults.workloads.catalog import WORKLOADS

POSITIVE = click.FloatRange(0, min_open=True)


def describe_choices() -> str:
    lines = ["presets:"]
    lines += [f"  {name:<22}{plan.purpose}" for name, plan in PRESETS.items()]
    for group, faults in GROUPS.items():
        lines += ["", f"faults of the group {group}:"]
        lines += [f"  {name:<22}{fault.inject.__doc__}" for name, fault in faults.items()]
    lines += ["", "workloads:"]
    lines += [f"  {name:<22}{kind.open.__doc__}" for name, kind in WORKLOADS.items()]
    return "\n".join(lines)


@click.command()
@click.argument("preset", type=click.Choice([*PRESETS]), required=False)
@click.option("--fault", "faults", type=click.Choice([*GROUPS, *FAULTS]), multiple=True, metavar="NAME",
              help="A fault or a group of faults. Repeatable.")  # fmt: skip
@click.option("--workload", "workloads", type=click.Choice([*WORKLOADS]), multiple=True, metavar="NAME",
              help="A workload. Repeatable. Default: all but crontabs.")  # fmt: skip
@click.option("--nodes", type=click.IntRange(3, 5), help="The initial number of nodes. Default: 3.")
@click.option("--tls/--no-tls", default=None, help="Whether to use TLS and access tokens. Default: yes.")
@click.option("--seed", type=int, help="The seed for the faults and their order. Default: random.")
@click.option("--rounds", type=click.IntRange(1), help="Inject each fault at least this often. Default: 1.")
@click.option("--minutes", type=click.FloatRange(0), help="Go on for at least this long. Default: 0.")
@click.option("--rate", type=POSITIVE, help="The locks per second of the steady workload. Default: 30.")
@click.option("--pace", type=POSITIVE, help="The turns per second at each lock of the other workloads. Default: 10.")
@click.option("--ttl", type=click.FloatRange(2), help="The TTL of the workloads' locks in seconds. Default: 30.")
@click.option("--list", "is_listing", is_flag=True, help="Describe the presets, faults and workloads.")
@click.option("--isolated", is_flag=True, hidden=True)
def main(preset: str | None, seed: int | None, is_listing: bool, isolated: bool, **options: Any) -> None:
    """Inject faults into a real cluster while clients use it, and check what those clients observe.

    The trial fails on an overlap, a lost success, a gap in a watch, or an error of a client that can reach a majority.
    It runs in network namespaces of its own, so it needs Linux, and root or user namespaces. Options override the
    settings of the preset.
    """
    if is_listing:
        click.echo(describe_choices())
        return
    if not (preset or options["faults"]):
        raise click.UsageError("name a preset or a --fault; see --list")
    chosen = {name: value for name, value in options.items() if value not in (None, ())}
    plan = replace(PRESETS[preset] if preset else Plan([]), **chosen)
    if not isolated:
        missing = missing_packages()
        if "clock-jump" in plan.fault_names and not Clock.library():
            missing.append("libfaketime")
        if missing:
            raise click.ClickException(f"some programs are missing: apt-get install {' '.join(missing)}")
        sys.exit(run_isolated("tests.suites.faults.run", [*sys.argv[1:], "--isolated"]).returncode)

    seed = Random().randrange(10_000) if seed is None else seed
    folder = Path(tempfile.mkdtemp(prefix="lockd-trial-"))
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log every node that is killed.
    os.environ["XDG_STATE_HOME"] = str(folder)  # Commands store the cluster IDs that they have seen.
    os.environ["LOCKD_CONFIG"] = os.devnull
    click.echo(f"seed {seed}, {plan.nodes} nodes {'with' if plan.tls else 'without'} TLS, logs in {folder}")
    click.echo(f"workloads: {', '.join(plan.workload_names)}")
    click.echo(carry_out(plan, seed, folder).report())
    shutil.rmtree(folder)  # After a failure the folder is kept for inspection.


if __name__ == "__main__":
    main()
