"""Runs a few of the seeds of `make suite NAME=simulated-damage`, and checks that such seeds detect the mutants."""

import pytest

from tests.suites.simulation import damage
from tests.suites.simulation.mutants_of_damage import MUTANTS

pytestmark = pytest.mark.slow

FIRST_SEEDS = {"copies-are-witnesses": 3, "outvoted-node-sends": 36}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_that_lets_a_damaged_state_spread(is_detected, mutant: str, first: int) -> None:
    assert is_detected(damage.simulate, MUTANTS, mutant, first)


def test_no_sound_node_is_outvoted_when_one_state_is_damaged(run_seeds) -> None:
    totals = run_seeds(damage.simulate, range(1, 9), 3) + run_seeds(damage.simulate, range(1, 4), 5)
    assert min(totals[what] for what in ("damaged copies", "outvoted", "disputes decided", "let in")) > 0
