"""Runs a few of the seeds of `make suite NAME=simulated-slowness`, and checks that they need each rule."""

import pytest

from tests.suites.simulation.mutants_of_slowness import SLOWNESS
from tests.suites.simulation.slowness import CASES, simulate

pytestmark = pytest.mark.slow


def test_cluster_keeps_serving_with_slow_disks_and_links(run_seeds):
    counts = run_seeds(simulate, (1, 5, 6, 7), 3)
    assert counts["commands"] > 0
    assert counts["elections"] > 0


@pytest.mark.long("simulates more clusters")
@pytest.mark.parametrize("nodes", [3, 5])
def test_cluster_keeps_serving_in_every_case_of_slowness(run_seeds, nodes: int):
    counts = run_seeds(simulate, range(8, 8 + 2 * len(CASES)), nodes)
    assert counts["change_speed"] > 0
    assert counts["elections"] > 0


@pytest.mark.long("tests the simulator")
@pytest.mark.parametrize("mutant", SLOWNESS)
def test_simulator_detects_the_removal_of_a_rule_for_slow_clusters(is_detected, mutant: str):
    assert is_detected(simulate, SLOWNESS, mutant, 1)
