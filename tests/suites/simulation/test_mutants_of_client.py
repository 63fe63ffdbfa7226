"""Checks that the simulator detects mutants of the Python client's leases and retries."""

import pytest

from tests.suites.simulation.mutants import MUTANTS
from tests.suites.simulation.run import simulate

FIRST_SEEDS = {
    "lease-from-answer": 1,
    "drift-ignored": 1,
    "retry-gets-new-id": 1,
    "release-not-retried": 2,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_injected_into_the_python_client(is_detected, mutant: str, first: int) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
