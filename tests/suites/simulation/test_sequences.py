"""Runs a few seeds of the simulated operations, and checks that such seeds find the faults of release 0.10."""

from collections import Counter

import pytest

from tests.suites.simulation import sequences
from tests.suites.simulation.mutants_of_sequences import MUTANTS
from tests.suites.simulation.run import many

pytestmark = pytest.mark.slow

FIRST_SEEDS = {
    "high-term-ignored": 1,
    "tokens-by-ancestry": 9,
    "config-adds-voters": 15,
    "damaged-snapshot-offered": 10,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_fault_that_needs_a_sequence_of_tasks(is_detected, mutant: str, first: int) -> None:
    assert is_detected(sequences.simulate, MUTANTS, mutant, first)


def test_cluster_stays_healthy_through_the_first_sequences_of_tasks(run_seeds) -> None:
    assert run_seeds(sequences.simulate, range(1, 3), 3)["granted"] > 0


@pytest.mark.long("simulates more clusters")
def test_cluster_stays_healthy_through_random_sequences_of_tasks() -> None:
    totals: Counter[str] = Counter()
    for result in many(range(1, 9), 3, jobs=2, simulate=sequences.simulate):
        assert not result.failure
        totals += result.counts
    assert all(any(totals[sequences.pair(first, task)] for first in sequences.TASKS) for task in sequences.TASKS)
    assert min(totals[what] for what in ("nodes stopped", "restart", "transfer", "damaged snapshot")) > 3
