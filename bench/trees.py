"""Measures how the cost of a tree request depends on the number of locks that are held beneath it.

It calls the state machine directly, so that the time for the network and the disk does not hide a difference. Two
states are measured in alternating rounds.
"""

import argparse
import sys
import time
from collections.abc import Callable

from bench.figures import Series, load, milliseconds, table
from lockd.machine import commands as c
from lockd.machine.apply import VERSION, apply
from lockd.machine.outcomes import Granted, HeldByOther, Outcome, Queued
from lockd.machine.state import State
from tests.machine import driver

FEW = 100
PREFIX = "db/"


class Node:
    """A state machine in which `count` locks beneath PREFIX are held, all of them shared."""

    def __init__(self, count: int) -> None:
        self.state = State()
        apply(self.state, c.BeginEpoch(epoch=1, version=VERSION), 1)
        self.run(driver.open_node(1, driver.LIFE), object)
        for number in range(count):
            self.run(driver.read_lock(f"{PREFIX}{number}"), Granted)

    def run(self, command: c.Command, expected: type) -> Outcome:
        outcome = apply(self.state, c.Batch(epoch=1, stamp_ms=0, commands=(command,)), 1).answers[-1].outcome
        assert isinstance(outcome, expected), outcome
        return outcome

    def granted(self) -> None:
        outcome = self.run(driver.lock(driver.shared_tree(PREFIX)), Granted)
        assert isinstance(outcome, Granted)
        self.run(driver.unlock(outcome.token), object)

    def refused(self) -> None:
        self.run(driver.lock(driver.tree(PREFIX)), HeldByOther)

    def queued(self) -> None:
        freeze = driver.lock(driver.tree(PREFIX), wait_ms=-1)
        self.run(freeze, Queued)
        self.run(driver.cancel(freeze), object)


REQUESTS: dict[str, Callable[[Node], None]] = {
    "shared tree, granted and released": Node.granted,
    "exclusive tree, refused": Node.refused,
    "exclusive tree, queued and cancelled": Node.queued,
}


def timed(request: Callable[[Node], None], node: Node) -> float:
    start = time.perf_counter()
    request(node)
    return time.perf_counter() - start


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--names", type=int, default=100_000, help="locks beneath the large tree; default: 100000")
    parser.add_argument("--rounds", type=int, default=20, help="default: 20")
    parser.add_argument("--calls", type=int, default=50, help="requests per round; default: 50")
    arguments = parser.parse_args()
    if min(arguments.names, arguments.rounds, arguments.calls) < 1:
        parser.error("names, rounds and calls are at least 1")
    print(f"{arguments.rounds} rounds of {arguments.calls}; before: {load()}\n", flush=True)
    nodes, rows = (Node(FEW), Node(arguments.names)), []
    for title, request in REQUESTS.items():
        few, many = Series(title), Series(title)
        for _ in range(arguments.rounds):
            for node, series in zip(nodes, (few, many), strict=True):
                series.rounds.append([timed(request, node) for _ in range(arguments.calls)])
        rows.append([title, milliseconds(few.median), milliseconds(many.median), f"{many.ratio_to(few):.2f}"])
    print(table(["request", f"ms over {FEW} locks", f"ms over {arguments.names} locks", "ratio"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
