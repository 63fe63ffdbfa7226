"""Runs a few simulations of membership changes, and checks that they detect some mutants of its rules."""

from collections import Counter

import pytest

from tests.suites.simulation import members
from tests.suites.simulation.mutants_of_members import MUTANTS
from tests.suites.simulation.run import many

pytestmark = pytest.mark.slow

FIRST_SEEDS = {
    "no-membership-barrier": 1,
    "removed-leader-stays": 1,
    "lost-store-acks-count": 5,
    "candidate-keeps-votes": 1,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_injected_into_membership_changes(is_detected, mutant: str, first: int) -> None:
    assert is_detected(members.simulate, MUTANTS, mutant, first)


def test_invariants_hold_for_the_first_seeds_of_membership_changes(run_seeds) -> None:
    totals = run_seeds(members.simulate, range(1, 6), 3) + run_seeds(members.simulate, range(1, 3), 5)
    assert min(totals[what] for what in ("let in", "removal", "removed", "granted", "entries with 2+ in flight")) > 0


@pytest.mark.long("simulates more clusters")
@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_invariants_hold_during_membership_changes_with_faults(nodes: int) -> None:
    totals: Counter[str] = Counter()
    for result in many(range(1, 13), nodes, jobs=2, simulate=members.simulate):
        assert not result.failure
        totals += result.counts
    assert min(totals[what] for what in ("let in", "removal", "removed", "granted")) > 3
    assert totals["entries with 2+ in flight"] > 10
