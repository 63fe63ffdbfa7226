"""Runs a few of the seeds of `make suite NAME=simulation`."""

import threading
from collections import Counter

import pytest

from tests.suites.simulation import clients
from tests.suites.simulation.run import Simulation, many, mutated, run_simulation, simulate

SEEDS = range(1, 21)
FEW_SEEDS = range(1, 3)


@pytest.mark.long("simulates more clusters")
def test_invariants_hold_in_three_node_simulations() -> None:
    totals: Counter[str] = Counter()
    for result in many(SEEDS, nodes=3, jobs=2):
        assert not result.failure
        totals += result.counts
    # A simulation in which nothing happens finds nothing.
    happened = ("granted", "released", "expired", "epochs", "crash", "lose_disk", "restart", "stall", "depose_leader")
    assert min(totals[what] for what in happened) > 20
    assert totals["entries with 2+ in flight"] > totals["entries"] / 10
    assert totals["entries with 4+ in flight"] > 20
    assert totals["transfers for priority"] > 0
    mistakes = ("foreign directory", "rolled back", "stale file", "one-way link", "diverged")
    assert min(totals[what] for what in mistakes) > 0
    modes = (
        "conversions",
        "tickets taken",
        "tickets refused",
        "passing waiters",
        "sizes changed",
        "asked",
    )
    assert min(totals[what] for what in modes) > 0
    runs = ("runs succeeded", "done", "attempts_exhausted", "cancelled", "paused", "outputs read")
    assert min(totals[what] for what in runs) > 0
    stops = ("notices", "stops confirmed", "stops unconfirmed", "holders that worked on")
    assert min(totals[what] for what in stops) > 0
    assert min(totals[what] for what in ("Python grants", "releases without waiting")) > 200
    assert min(totals[what] for what in ("grants without an id", "failed stock calls", "grants under overload")) > 100
    python = ("Python LockLost", "Python OutcomeUnknown", "Python re-entries", "releases across a failover")
    assert min(totals[what] for what in python) > 0


@pytest.mark.long("tests the simulator")
def test_seed_with_python_clients_repeats_exactly_in_another_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "random")
    first, second = many([2, 2], nodes=3, jobs=2, simulate=clients.simulate)
    assert not first.failure
    assert first.counts["Python grants"] > 0
    assert first == second


@pytest.mark.slow
def test_killed_python_clients_start_no_threads_after_their_simulation() -> None:
    before = set(threading.enumerate())
    result = clients.simulate(1)
    assert not result.failure
    assert result.counts["client_dies"] > 0
    assert set(threading.enumerate()) <= before


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, pytest.param(5, marks=pytest.mark.long("simulates more clusters"))])
def test_invariants_hold_for_the_first_seeds(run_seeds, nodes: int) -> None:
    """`.ci/run` has time only for these seeds."""
    assert run_seeds(simulate, FEW_SEEDS, nodes)["granted"] > 0


@pytest.mark.slow
def test_invariants_hold_when_leaders_with_slow_disks_transfer_leadership() -> None:
    with mutated({}, "slow-leaders", is_control=True):
        result = run_simulation(Simulation, 1, 3)
    assert not result.failure
    assert result.counts["transfers for slow_disk"] > 1
