"""Runs the long suites one after another, and prints a table of their results. This is `make nightly`.

Each suite's output and result are kept in a folder, so the table also covers the parts that were run earlier.
"""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

import click

from bench.__main__ import BENCHMARKS
from tests.suites.catalog import SUITES, Suite
from tests.support.cluster import ROOT

PASSED = "passed"
TIME_LIMIT_FACTOR, TIME_LIMIT_MIN_S = 4, 1800
"""A suite counts as hung once it has taken this many times as long as expected, and at least this long."""

STOP_WITHIN_S = 30


class Result(NamedTuple):
    """The outcome of one suite. `commit` is the code that it tested."""

    outcome: str
    seconds: float
    seed: int | None
    commit: str


def divide(suites: Sequence[Suite], count: int) -> list[list[Suite]]:
    """Divides the suites into parts that take about the same time. Each part keeps their order."""
    parts: list[list[Suite]] = [[] for _ in range(count)]
    for suite in sorted(suites, key=lambda suite: -suite.minutes):
        min(parts, key=lambda part: sum(each.minutes for each in part)).append(suite)
    return [[suite for suite in suites if suite in part] for part in parts]


def command_of(suite: Suite, seed: int | None) -> list[str]:
    """Returns the arguments of make. ARGS is always set, because the suite would otherwise inherit that of nightly."""
    return [*suite.make_arguments, f"ARGS={suite.seed_option} {seed}" if suite.seed_option else "ARGS="]


def run_suite(command: Sequence[str], log: Path, limit_s: float) -> str:
    """Runs a command with its output in a log, and returns its outcome. None of its process group outlives the call."""
    with log.open("w") as output:
        output.write(f"$ {shlex.join(command)}\n")
        output.flush()
        process = subprocess.Popen(
            command,
            cwd=ROOT,
            env=os.environ | {"NIGHTLY": "true"},  # As in CI, a skipped test then fails the run.
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        return PASSED if process.wait(limit_s) == 0 else "FAILED"
    except subprocess.TimeoutExpired:
        return "TIMED OUT"
    finally:
        _end_group(process)


def _end_group(process: subprocess.Popen[bytes]) -> None:
    """Interrupts a suite as Ctrl-C does, so that it stops its servers, and kills whatever is left of its group."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(STOP_WITHIN_S)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def current_commit() -> str:
    try:
        described = subprocess.run(["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True)
    except FileNotFoundError:
        return "unknown"
    return described.stdout.strip() or "unknown"


def read_result(folder: Path, suite: Suite) -> Result | None:
    file = folder / f"{suite.name}.json"
    return Result(**json.loads(file.read_text())) if file.exists() else None


def table(folder: Path) -> str:
    """Formats the latest result of every suite, and the command that repeats each one that did not pass."""
    lines = [f"{'suite':<22}{'result':<11}{'time':>8}{'seed':>9}  commit"]
    results = {suite: result for suite in SUITES if (result := read_result(folder, suite))}
    for suite in SUITES:
        if result := results.get(suite):
            seed = "-" if result.seed is None else result.seed
            lines.append(f"{suite.name:<22}{result.outcome:<11}{_clock(result.seconds):>8}{seed:>9}  {result.commit}")
        else:
            lines.append(f"{suite.name:<22}not run")
    passed = sum(result.outcome == PASSED for result in results.values())
    total = _clock(sum(result.seconds for result in results.values()))
    lines.append(f"{passed} of {len(SUITES)} suites passed, in {total}. Their logs are in {folder}.")
    for suite, result in results.items():
        if result.outcome != PASSED:
            lines.append(f"To repeat {suite.name}: make {shlex.join(command_of(suite, result.seed))}")
    return "\n".join(lines)


def _clock(seconds: float) -> str:
    minutes, seconds = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"


def _choose(names: Sequence[str], part: str) -> list[Suite]:
    by_name = {suite.name: suite for suite in SUITES}
    if unknown := [name for name in names if name not in by_name]:
        raise click.UsageError(f"no such suite: {', '.join(unknown)}; see --list")
    number, _, count = part.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count) <= len(SUITES)):
        raise click.UsageError(f"--part is {part!r}; it must be K/N with 1 <= K <= N <= {len(SUITES)}, such as 2/3")
    return divide([by_name[name] for name in dict.fromkeys(names)] or SUITES, int(count))[int(number) - 1]


@click.command()
@click.argument("names", nargs=-1, metavar="[SUITE]...")
@click.option("--part", default="1/1", metavar="K/N", help="Run only the Kth of N parts of about equal length.")
@click.option("--resume", is_flag=True, help="Skip the suites that have passed before, on any commit.")
@click.option("--seed", type=click.IntRange(1), help="The seed of every suite. Default: a random one for each.")
@click.option("--logs", type=click.Path(file_okay=False, path_type=Path), default=ROOT / "build" / "nightly",
              help="The folder for logs and results. Default: build/nightly.")  # fmt: skip
@click.option("--list", "is_listing", is_flag=True, help="List the chosen suites with their expected times.")
@click.option("--table", "is_reporting", is_flag=True, help="Only print the results so far.")
@click.option("--make", default="make", hidden=True)
def main(
    names: tuple[str, ...],
    part: str,
    resume: bool,
    seed: int | None,
    logs: Path,
    is_listing: bool,
    is_reporting: bool,
    make: str,
) -> None:
    """Run the long suites at full size, or only the named ones. Exit with 1 if any of them does not pass."""
    chosen = _choose(names, part)
    if is_listing:
        for suite in chosen:
            click.echo(f"make {shlex.join(suite.make_arguments):<32}{suite.minutes:>3g} min  {suite.purpose}")
            if suite.name == "benchmarks":
                click.echo(textwrap.indent(textwrap.fill(", ".join(BENCHMARKS), break_on_hyphens=False), " " * 46))
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # An exception lets `run_suite` stop the suite.
    logs.mkdir(parents=True, exist_ok=True)
    for suite in [] if is_reporting else chosen:
        if resume and _has_passed(logs, suite):
            continue
        result_file = logs / f"{suite.name}.json"
        result_file.unlink(missing_ok=True)  # An interrupted suite must not show its earlier result.
        suite_seed = (seed or Random().randrange(1, 1_000_000)) if suite.seed_option else None
        arguments, commit, began = command_of(suite, suite_seed), current_commit(), time.monotonic()
        click.echo(f"{time.strftime('%H:%M')}  make {shlex.join(arguments)}: ", nl=False)
        limit_s = max(60 * suite.minutes * TIME_LIMIT_FACTOR, TIME_LIMIT_MIN_S)
        outcome = run_suite([*shlex.split(make), *arguments], logs / f"{suite.name}.log", limit_s)
        result = Result(outcome, time.monotonic() - began, suite_seed, commit)
        result_file.write_text(json.dumps(result._asdict()))
        click.echo(f"{outcome} after {_clock(result.seconds)}")
    click.echo(table(logs))
    sys.exit(0 if all(_has_passed(logs, suite) for suite in chosen) else 1)


def _has_passed(folder: Path, suite: Suite) -> bool:
    result = read_result(folder, suite)
    return result is not None and result.outcome == PASSED


if __name__ == "__main__":
    main()
