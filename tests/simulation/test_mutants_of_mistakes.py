"""Checks that the simulator detects mutants of the defences against operators' mistakes. `make mutants` tries all."""

import pytest

from tests.simulation.mutants import MUTANTS
from tests.simulation.run import simulate

FIRST_SEEDS = {
    "cluster-id-ignored": 7,
    "missing-id-trusted": 9,
    "outnumbered-node-serves": 7,
    "vote-before-check": 2,
    "rollback-ignored": 2,
    "config-drops-majority": 37,
    "config-drops-two": 33,
    "no-pre-vote": 6,
    "digests-ignored": 10,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_the_simulator_detects_the_mutant(is_detected, mutant: str, first: int) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
