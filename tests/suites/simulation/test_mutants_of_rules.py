"""Checks that the simulator detects mutants of the rules for locks and leases. `make suite NAME=mutants` tries all."""

import pytest

from tests.suites.simulation.mutants import MUTANTS
from tests.suites.simulation.run import simulate

FIRST_SEEDS = {
    "repeated-grant-full-ttl": 11,
    "withdrawal-ignores-call": 6,
    "reelected-keeps-clock": 1,
    "queue-jumping": 1,
    "early-cancel-forgotten": 5,
    "waiting-set-overtaken": 26,
    "grant-records-dropped": 6,
    "quotas-ignored": 1,
    "slots-not-reserved": 1,
    "waiting-tree-ignored": 1,
    "replacement-in-two-steps": 1,
    "cancel-undoes-replacement": 1,
    "holders-never-pass": 1,
    "expired-hold-succeeds": 3,
    "success-in-two-steps": 1,
    "waiters-ignore-success": 1,
    "backlog-ignores-success": 2,
    "unused-grant-counts": 2,
    "failure-postpones-report": 1,
    "cancelled-run-retried": 1,
    "requests-ignore-pause": 1,
    "waiters-ignore-pause": 1,
    "declaration-postpones-report": 2,
    "edited-schedule-ignored": 1,
    "first-run-expected-late": 1,
    "period-stays-skipped": 1,
    "manual-run-obeys-pause": 1,
    "anyone-undoes-cancel": 4,
    "cancel-undone-silently": 1,
    "output-outlives-failure": 1,
    "forgotten-runs-missed": 6,
    "stop-ends-early": 1,
    "stopping-hold-renewed": 1,
    "any-release-confirms": 1,
    "closed-session-confirms": 3,
    "offer-times-out": 1,
    "session-keeps-failed-call": 2,
}
"""The first seed that exposes each mutant. After a change to lockd it may be a later one."""


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize(("mutant", "first"), FIRST_SEEDS.items())
def test_simulator_detects_a_bug_injected_into_lock_or_lease_logic(is_detected, mutant: str, first: int) -> None:
    assert is_detected(simulate, MUTANTS, mutant, first)
