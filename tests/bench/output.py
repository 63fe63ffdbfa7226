"""Runs a benchmark and parses the tables that it prints."""

import subprocess
import sys

from tests.conventions.sources import ROOT


def printed(program: str, *options: str) -> str:
    run = subprocess.run(
        [sys.executable, "-m", "bench", program.replace("_", "-"), *options], cwd=ROOT, capture_output=True, text=True
    )
    assert run.returncode == 0, run.stdout + run.stderr
    return run.stdout


def rows(text: str) -> dict[str, list[str]]:
    """Returns the cells of each row of a table, by the text of its first cell."""
    lines = [[cell.strip() for cell in line.strip("|").split("|")] for line in text.splitlines() if "|" in line]
    return {first: rest for first, *rest in lines}
