"""Does a little of what `make simulate` and `make mutants` do at length."""

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from tests.simulation import members, mutants_of_members
from tests.simulation.mutants import MUTANTS
from tests.simulation.run import Simulate, many, silence, simulate

SEEDS = range(1, 21)
SEEDS_OF_FIVE_NODES = range(1, 3)
SEEDS_TO_MISS_IT = 100
"""Looked at until one of them notices that a defence is off."""

QUICK = {
    "3": 3,
    "5": 4,
    "8": 4,
    "9": 1,
    "lost": 5,
    "remaining": 1,
    "triple": 3,
    "base": 15,
    "head": 3,
    "propose": 13,
    "unseen": 10,
    "set": 7,
    "record": 11,
    "quota": 5,
    "sent": 6,
    "foreign": 2,
    "no-id": 7,
    "serves": 7,
    "unchecked": 2,
    "rollback": 2,
    "majority": 27,
    "minority": 33,
    "pre-vote": 6,
    "digest": 4,
}
"""Faults that few seeds are enough to notice (docs/simulation.md marks them), and the first seed that does. When lockd
changes it may be a later one. `make mutants` tries the other faults.
"""

QUICK_OF_MEMBERS = {"reign": 4, "ahead": 24, "votes": 13}
"""The same. `--hunt` tries the other rules."""


@pytest.fixture(scope="module")
def aside() -> Iterator[Executor]:
    """One other process: a simulation silences the log of its own."""
    with ProcessPoolExecutor(1, get_context("spawn"), silence) as pool:
        yield pool


def is_noticed(aside: Executor, kind: Simulate, mutant: str, nodes: int, first: int) -> bool:
    seeds = range(first, first + SEEDS_TO_MISS_IT)
    return any(aside.submit(kind, seed, nodes, mutant).result().failure for seed in seeds)


def test_no_seed_breaks_a_promise() -> None:
    totals: Counter[str] = Counter()
    for result in many(SEEDS, nodes=3, jobs=2):
        assert not result.failure
        totals += result.counts
    # A simulation in which nothing happens finds nothing.
    happened = ("granted", "released", "expired", "epochs", "crash", "lose_disk", "restart", "stall", "depose_leader")
    assert min(totals[what] for what in happened) > 20
    mistakes = ("foreign directory", "rolled back", "stale file", "one-way link", "diverged", "upgraded")
    assert min(totals[what] for what in mistakes) > 0


def test_nor_with_five_nodes() -> None:
    failures = [result.failure for result in many(SEEDS_OF_FIVE_NODES, nodes=5, jobs=2) if result.failure]
    assert not failures


@pytest.mark.parametrize(("number", "first"), QUICK.items())
def test_a_defence_that_is_switched_off_is_missed(aside: Executor, number: str, first: int) -> None:
    assert is_noticed(aside, simulate, number, MUTANTS[number][1], first)


@pytest.mark.parametrize(("rule", "first"), QUICK_OF_MEMBERS.items())
def test_a_rule_of_membership_that_is_switched_off_is_missed(aside: Executor, rule: str, first: int) -> None:
    assert is_noticed(aside, members.simulate, rule, mutants_of_members.MUTANTS[rule][1], first)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_members_change_in_trouble(nodes: int) -> None:
    totals: Counter[str] = Counter()
    for result in many(range(1, 9), nodes, jobs=2, simulate=members.simulate):
        assert not result.failure
        totals += result.counts
    assert min(totals[what] for what in ("let in", "removal", "removed", "granted")) > 3
