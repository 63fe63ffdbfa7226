"""Checks that the simulator detects mutants of the defences of Raft. `make suite NAME=mutants` tries all."""

import pytest

from tests.suites.simulation.mutants import MUTANTS
from tests.suites.simulation.run import simulate

FIRST_SEEDS = {
    "3": 7,
    "5": 9,
    "8": 6,
    "9": 3,
    "empty-node-votes": 2,
    "clock-starts-at-propose": 9,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_injected_into_raft(is_detected, mutant: str, first: int) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
