"""Checks that the simulator detects mutants of the defences against operators' mistakes."""

import pytest

from tests.suites.simulation.mutants import MUTANTS
from tests.suites.simulation.run import simulate

FIRST_SEEDS = {
    "cluster-id-ignored": 1,
    "missing-id-trusted": 1,
    "outnumbered-node-serves": 1,
    "vote-before-check": 1,
    "rollback-ignored": 1,
    "config-drops-majority": 1,
    "config-drops-two": 4,
    "no-pre-vote": 1,
    "digests-ignored": 4,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_injected_into_the_guards_against_operator_mistakes(
    is_detected, mutant: str, first: int
) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
