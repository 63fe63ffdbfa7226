"""Counts the Python calls, log entries, syncs and messages of a pair, and compares them with the recorded budget.

The counts are the same in every run and on every machine, because the nodes and the client run in virtual time
(counting.py). tests/server/test_budget.py fails if one of them exceeds its budget by more than 2 %.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from bench import harness
from bench.counting import SHAPES
from bench.figures import table
from tests.compatibility.released import ROOT, unpack

BUDGET = Path(__file__).with_name("budget.json")
GROWTH_MAX, SAVING_MAX = 0.02, 0.10
"""A count may be this far above or below its budget. A larger saving must be recorded, so that it is kept."""

FUNCTIONS_SHOWN = 25
WITHIN_S = 120.0
_PROGRAM = """
import sys
from bench import virtual_time
virtual_time.install()
from bench import counting
if sys.argv[1] in counting.SHAPES:
    counting.main()
"""

Counts = Mapping[str, float]
"""The number per pair of each thing that is counted, by its name."""


@dataclass(frozen=True)
class Work:
    """The work of one pair. It is empty for a shape that the counted release does not have."""

    totals: Counts = field(default_factory=dict)
    functions: Counts = field(default_factory=dict)


def count(shape: str, code: Path = ROOT) -> Work:
    """Counts the work of a shape in a new process, which runs the checkout `code`.

    That includes the checkout's own counting.py, because the models in it must fit the nodes and the client.
    """
    path = os.pathsep.join(map(str, (code, code / "pyclient")))
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("LOCKD_", "OTEL_"))}
    environment = kept | {"PYTHONPATH": path, "PYTHONHASHSEED": "0", "LOCKD_CONFIG": os.devnull}
    with tempfile.NamedTemporaryFile() as file:
        command = [sys.executable, "-P", "-c", _PROGRAM, shape, file.name]
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True, timeout=WITHIN_S)
        return Work(**json.loads(file.read() or "{}"))


def baseline_code(commit: str, folder: Path) -> Path:
    """Unpacks a commit's code and benchmarks. It exits with an error if the commit is older than the budget."""
    code = unpack(commit, harness.code_of(commit, folder), "bench")
    if not (code / "bench" / "counting.py").exists():
        sys.exit(f"Error: {commit} is older than the budget, so its work cannot be counted")
    return code


def recorded() -> dict[str, Counts]:
    """Returns the budget of each shape."""
    budget: dict[str, Counts] = json.loads(BUDGET.read_text())
    return budget


def violations(counts: Counts, budget: Counts) -> Iterator[str]:
    """Describes each count that is too far from its budget."""
    for name in {**budget, **counts}:
        found, allowed = counts.get(name, 0), budget.get(name, 0)
        if not allowed * (1 - SAVING_MAX) <= found <= allowed * (1 + GROWTH_MAX):
            yield f"{name}: {found:.5g} per pair, and the budget is {allowed:.5g}"


def totals_table(shape: str, counts: Counts, references: Mapping[str, Counts]) -> str:
    """Formats the counts beside those of each reference, with the change from that reference."""

    def cell(name: str, reference: Counts) -> str:
        return f"{reference[name]:.4g} ({counts[name] / reference[name] - 1:+.1%})" if name in reference else ""

    lines = [[name, f"{counts[name]:.4g}", *(cell(name, each) for each in references.values())] for name in counts]
    return table([f"per pair, {shape}", "this checkout", *references], lines)


def functions_table(calls: Counts, title: str, reference: Counts) -> str:
    """Formats the functions whose calls differ most from those of a reference."""
    both = {name: (calls.get(name, 0), reference.get(name, 0)) for name in sorted({*calls, *reference})}
    changed = sorted(both.items(), key=lambda item: -abs(item[1][0] - item[1][1]))[:FUNCTIONS_SHOWN]
    lines = [[name, f"{ours:.2f}", f"{theirs:.2f}"] for name, (ours, theirs) in changed if ours != theirs]
    return table(["calls per pair", "this checkout", title], lines)


def main() -> int:
    parser = harness.parser(__doc__, has_folder=False)
    parser.add_argument("--record", action="store_true", help=f"make these counts the budget, in {BUDGET.name}")
    parser.add_argument("--shape", choices=SHAPES, action="append", help="may be given more than once; default: all")
    parser.add_argument(
        "--baseline", metavar="COMMIT", action="append", default=[], help="also count a commit that has a budget"
    )
    parser.add_argument("--functions", action="store_true", help="list the functions that differ from each baseline")
    options = parser.parse_args()
    if options.functions and not options.baseline:
        parser.error("--functions needs a --baseline, such as HEAD")
    budget, is_kept = recorded(), True
    with harness.workspace() as folder:
        code = {commit: baseline_code(commit, folder) for commit in options.baseline}
        for shape in options.shape or SHAPES:
            work, others = count(shape), {commit: count(shape, path) for commit, path in code.items()}
            references = {"budget": budget.get(shape, {})} | {commit: each.totals for commit, each in others.items()}
            print(totals_table(shape, work.totals, references), "\n", flush=True)
            for commit, other in others.items() if options.functions else ():
                print(functions_table(work.functions, commit, other.functions), "\n", flush=True)
            if options.record:
                budget[shape] = {name: float(f"{number:.5g}") for name, number in work.totals.items()}
            for violation in violations(work.totals, budget.get(shape, {})):
                print(f"{shape}, {violation}\n")
                is_kept = False
    if options.record:
        BUDGET.write_text(json.dumps({shape: budget[shape] for shape in SHAPES if shape in budget}, indent=2) + "\n")
    return 0 if is_kept else 1


if __name__ == "__main__":
    sys.exit(main())
