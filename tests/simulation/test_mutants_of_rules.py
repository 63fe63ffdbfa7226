"""Checks that the simulator detects mutants of the rules for locks, leases and clients. `make mutants` tries all."""

import pytest

from tests.simulation.mutants import MUTANTS
from tests.simulation.run import simulate

FIRST_SEEDS = {
    "repeated-grant-full-ttl": 1,
    "withdrawal-ignores-call": 3,
    "reelected-keeps-clock": 17,
    "queue-jumping": 3,
    "early-cancel-forgotten": 29,
    "waiting-set-overtaken": 7,
    "grant-records-dropped": 11,
    "quotas-ignored": 15,
    "lease-from-answer": 27,
    "slots-not-reserved": 6,
    "waiting-tree-ignored": 3,
    "replacement-in-two-steps": 5,
    "cancel-undoes-replacement": 2,
    "holders-never-pass": 6,
    "expired-hold-succeeds": 15,
    "success-in-two-steps": 2,
    "waiters-ignore-success": 2,
    "backlog-ignores-success": 9,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_the_simulator_detects_the_mutant(is_detected, mutant: str, first: int) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
