"""Compares how many locks per second the Go client takes with the Go client of another checkout.

Both clients call the same three-node cluster of this checkout, in short alternating rounds, so background load affects
them equally. It needs Go with Debian's gRPC packages, which the top of .ci/run lists. The other checkout is only read.
"""

import argparse
import contextlib
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from bench.figures import load, machine, table  # noqa: E402  # These imports need the path set above.
from tests.other_languages.programs import Missing, build_go  # noqa: E402
from tests.support.cluster import running  # noqa: E402

CLIENT = Path("packaging/clients/go")


def build(checkout: Path, into: Path) -> Path:
    """Builds the caller with a copy of a checkout's client, and returns the program."""
    source = shutil.copytree(checkout / CLIENT, into / "src" / "lockd")
    shutil.copytree(ROOT / "bench" / "go_pairs", source / "pairs")
    if not (source / "lockdpb").exists():
        subprocess.run([source / "generate", checkout / "lockd" / "proto"], check=True)
    return build_go(source, into, "./pairs") / "pairs"


def rate(caller: subprocess.Popen[str], goroutines: int, seconds: float) -> float:
    """Runs one round, and returns its pairs of Lock and Unlock per second."""
    assert caller.stdin is not None
    assert caller.stdout is not None
    print(goroutines, seconds, file=caller.stdin, flush=True)
    return float(caller.stdout.readline())


def compare(programs: list[Path], endpoint: str, goroutines: int, rounds: int, seconds: float) -> list[str]:
    """Returns the median rate of both programs, and the median and range of their ratio, as table cells."""
    with contextlib.ExitStack() as stack:
        callers = [
            stack.enter_context(
                subprocess.Popen([program, endpoint], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            for program in programs
        ]
        rates: list[list[float]] = [[], []]
        for number in range(1 + rounds):  # The first round is a warm-up.
            for index in (number % 2, 1 - number % 2):
                rates[index].append(rate(callers[index], goroutines, seconds))
    ours, theirs = rates[0][1:], rates[1][1:]
    ratios = [mine / other for mine, other in zip(ours, theirs, strict=True)]
    medians = [f"{statistics.median(each):.0f}" for each in (ours, theirs)]
    return [*medians, f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--checkout", type=Path, required=True, help="the checkout of lockd to compare with")
    parser.add_argument("--goroutines", type=int, nargs="+", default=[1, 16], help="default: 1 16")
    parser.add_argument("--rounds", type=int, default=9, help="default: 9")
    parser.add_argument("--seconds", type=float, default=0.5, help="the length of a round; default: 0.5")
    parser.add_argument("--folder", type=Path, help="where the nodes keep their data; default: a temporary directory")
    options = parser.parse_args()
    if not (options.checkout / CLIENT).is_dir():
        parser.error(f"--checkout: {options.checkout} has no {CLIENT}")
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary:
        folder = Path(temporary).resolve()
        try:
            programs = [build(ROOT, folder / "ours"), build(options.checkout.resolve(), folder / "theirs")]
        except Missing as missing:
            sys.exit(f"{missing} is not installed")
        print(machine(folder), f"before: {load()}", "", sep="\n")
        with running(folder / "cluster") as cluster:
            leader = cluster.wait_for_leader()
            rows = [
                [f"{count} through {role}", *compare(programs, endpoint, count, options.rounds, options.seconds)]
                for role, endpoint in zip(
                    ("the leader", "a follower"), cluster.endpoints(leader, cluster.others(leader)[0]), strict=True
                )
                for count in options.goroutines
            ]
    print(table(["goroutines", "pairs per second", "with the other client", "ratio", "range of the ratio"], rows))


if __name__ == "__main__":
    main()
