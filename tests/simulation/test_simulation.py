"""Does a little of what `make simulate` and `make mutants` do at length."""

from collections import Counter

import pytest

from . import members
from .mutants import MUTANTS
from .run import many

SEEDS = range(1, 16)
SEEDS_OF_FIVE_NODES = range(1, 3)
SEEDS_TO_MISS_IT = 100
"""Looked at until one of them notices that a defence is off."""

QUICK = {
    "3": 2,
    "5": 2,
    "8": 1,
    "9": 1,
    "lost": 9,
    "remaining": 7,
    "triple": 7,
    "base": 16,
    "head": 2,
    "set": 7,
    "record": 7,
    "quota": 10,
    "sent": 9,
}
"""Faults that few seeds are enough to notice (docs/simulation.md marks them), and the first seed that does. When lockd
changes it may be a later one. `make mutants` tries the other faults.
"""


def test_no_seed_breaks_a_promise() -> None:
    totals: Counter[str] = Counter()
    for result in many(SEEDS, nodes=3, jobs=2):
        assert not result.failure
        totals += result.counts
    # A simulation in which nothing happens finds nothing.
    happened = ("granted", "released", "expired", "epochs", "crash", "lose_disk", "restart", "stall", "depose_leader")
    assert min(totals[what] for what in happened) > 20


def test_nor_with_five_nodes() -> None:
    failures = [result.failure for result in many(SEEDS_OF_FIVE_NODES, nodes=5, jobs=2) if result.failure]
    assert not failures


@pytest.mark.parametrize(("number", "first"), QUICK.items())
def test_a_defence_that_is_switched_off_is_missed(number: str, first: int) -> None:
    _, nodes = MUTANTS[number]
    seeds = range(first, first + SEEDS_TO_MISS_IT)
    assert any(result.failure for result in many(seeds, nodes=nodes, jobs=2, mutant=number))


def test_a_removed_leader_that_leads_on_is_noticed() -> None:
    """One of the rules of membership; `--hunt` tries the others."""
    first = 2  # as in QUICK
    results = many(range(first, first + SEEDS_TO_MISS_IT), nodes=3, jobs=2, mutant="reign", simulate=members.simulate)
    assert any(result.failure for result in results)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_members_change_in_trouble(nodes: int) -> None:
    totals: Counter[str] = Counter()
    for result in many(range(1, 9), nodes, jobs=2, simulate=members.simulate):
        assert not result.failure
        totals += result.counts
    assert min(totals[what] for what in ("let in", "removal", "removed", "granted")) > 3
