"""Provides the command line of the suite that runs lockd and etcd on slow disks and links.

make suite NAME=slow-cluster ARGS='disks:1 links:1+kill'
"""

import shutil
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import msgspec

from bench.figures import load, table
from tests.suites.faults.network import missing_requirements, run_isolated
from tests.suites.slow_cluster.cases import CASES, Case, Result, problems

PACKAGES = {"strace": "strace", "etcd": "etcd-server", "etcdctl": "etcd-client"}
COLUMNS = ["case", "service", "commands ran", "failed", "median", "× etcd's", "new terms", "job's lock", "also"]


@click.command(context_settings={"show_default": True}, epilog=f"The cases are {', '.join(CASES)}.")
@click.argument("names", metavar="[CASE]...", nargs=-1, type=click.Choice([*CASES]))
@click.option("--seconds", type=click.FloatRange(1), default=45, help="How long new commands meet a slow cluster.")
@click.option("--at-once", type=click.IntRange(1), default=6, help="The number of clusters that run at the same time.")
@click.option("--etcd/--no-etcd", default=True, help="Whether to run each case on etcd too.")
@click.option("--keep", is_flag=True, help="Keep the logs even if every case passes.")
def main(names: tuple[str, ...], seconds: float, at_once: int, etcd: bool, keep: bool) -> None:
    """Slow the disks or the links of real nodes down, and show what the users of lockd and of etcd get meanwhile.

    A job holds a lock with a TTL of 30 s throughout. Another user runs one command after another under a lock, and
    gives each 30 s. Only lockd's results can fail a case. The suite needs Linux, and root or user namespaces.
    """
    programs = PACKAGES if etcd else ["strace"]
    installs = [f"install {PACKAGES[program]}" for program in programs if not shutil.which(program)]
    if steps := missing_requirements(drops_packets=True) + installs:
        raise click.ClickException(f"to run this suite, {' and '.join(steps)}")
    folder = Path(tempfile.mkdtemp(prefix="lockd-slow-cluster-"))
    click.echo(f"after a failure, the logs stay in {folder}\nbefore: {load()}")
    cases = [CASES[name] for name in dict.fromkeys(names or CASES)]
    services = ("lockd", "etcd") if etcd else ("lockd",)
    trials = {}
    for group in _in_groups(cases):
        with ThreadPoolExecutor(at_once) as pool:
            for case in group:
                trials[case] = [pool.submit(_run_trial, case, each, folder, seconds) for each in services]
    results = {case: [trial.result() for trial in pair] for case, pair in trials.items()}
    click.echo(f"after: {load()}\n")
    click.echo(table(COLUMNS, [row for case in cases for row in rows(case, *results[case])]))
    failures = [f"{case.name}: {problem}" for case in cases for problem in _problems(case, results[case][0])]
    click.echo("\n".join(["", *failures]) if failures else "\nlockd passes every case")
    if failures:
        sys.exit(1)
    if not keep:
        shutil.rmtree(folder)


def _in_groups(cases: list[Case]) -> list[list[Case]]:
    """Returns the groups that run one after another. A case with many holders needs the CPU, so it runs alone."""
    return [[case for case in cases if not case.holders], *([case] for case in cases if case.holders)]


def _run_trial(case: Case, service: str, parent: Path, seconds: float) -> Result | None:
    """Returns the result of one service in one case, or None if the trial could not be completed."""
    folder = parent / f"{case.name}-{service}".replace(":", "-")
    done = run_isolated(f"{__package__}.trial", [case.name, service, str(folder), str(seconds)], capture=True)
    log = folder.with_name(f"{folder.name}.stderr")
    log.write_text(done.stderr)  # It also has the reason for each lock that an idle holder has lost.
    if done.returncode:
        click.echo(f"{case.name} on {service} did not finish, and {log} says why")
        return None
    click.echo(f"{case.name} on {service} has finished")
    return msgspec.json.decode(done.stdout, type=Result)


def _problems(case: Case, result: Result | None) -> list[str]:
    return [*problems(case, result)] if result else ["the trial did not finish"]


def rows(case: Case, lockd: Result | None, *etcd: Result | None) -> Iterator[list[str]]:
    """Yields the table's row for lockd, and that for etcd if it ran."""
    ours, theirs = (each.commands.median_s if each else None for each in (lockd, etcd[0] if etcd else None))
    yield [case.name, "lockd", *_cells(case, lockd, f"{ours / theirs:.2f}" if ours and theirs else "")]
    for result in etcd:
        yield ["", "etcd", *_cells(case, result, "")]


def _cells(case: Case, result: Result | None, ratio: str) -> list[str]:
    if result is None:
        return [*[""] * 6, "did not finish"]
    commands, queued, also = result.commands, result.queued, []
    if case.kills_leader:
        also.append(f"ran again after {result.resumed_s:.1f} s" if result.resumed_s else "did not run again")
    if case.queuers:
        also.append(f"{len(queued.seconds)} queued ran, {len(queued.errors)} failed, {result.overlaps} overlapped")
    if case.holders:
        also.append(f"{result.lost_holders} of {case.holders} holders lost")
    if not result.has_recovered:
        also.append("did not recover")
    return [
        str(len(commands.seconds)),
        str(len(commands.errors)),
        f"{commands.median_s:.1f} s" if commands.median_s else "",
        ratio,
        str(result.new_terms),
        "LOST" if result.job_error else "kept",
        "; ".join(also),
    ]


if __name__ == "__main__":
    main()
