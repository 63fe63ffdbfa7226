"""Compares the state machine with a naive model on random histories. conftest.py explains how to run it for longer."""

import random

import pytest
from hypothesis import HealthCheck, Phase, event, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tests.machine.comparison import Comparison, small_bounds
from tests.machine.comparison_variants import (
    ComparisonWithClaims,
    ComparisonWithDeclarations,
    ComparisonWithFailures,
    ComparisonWithInterventions,
    ComparisonWithLapses,
    ComparisonWithOutputs,
    ComparisonWithRuns,
    ComparisonWithSchedules,
    ComparisonWithStops,
)
from tests.support.tiers import REPETITION, mostly_long, mostly_slow

LONG_RUNS, STEPS_EACH = settings().max_examples // 2, 100
STEPS = (
    ["entry"] * 10
    + ["crowd"] * 6
    + ["at_the_next_bound"] * 2
    + ["contend"] * 2
    + ["restart", "stale_entry", "begin_epoch"]
)
"""Each step appears here in proportion to how often a long run takes it."""

KINDS = (ComparisonWithRuns, Comparison, ComparisonWithStops, Comparison, ComparisonWithSchedules)
SEEDS = [pytest.param(seed, marks=() if seed < len(KINDS) else pytest.mark.slow) for seed in range(LONG_RUNS)]


@pytest.fixture(autouse=True)
def bounds():
    with small_bounds():
        yield


@pytest.mark.parametrize("seed", SEEDS)
def test_state_machine_matches_the_reference_model_on_long_random_histories(seed):
    """Long runs reach the states that take many steps to arise. `make test` runs each kind of comparison."""
    chance = random.Random(seed)
    comparison = KINDS[seed % len(KINDS)](chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS // 4), quick_every=5))
def test_state_machine_matches_the_reference_model_with_waiters_that_have_no_request_id(seed):
    chance = random.Random(seed)
    comparison = ComparisonWithClaims(chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS // 2), quick_every=5))
def test_state_machine_matches_the_reference_model_with_failed_and_overlapping_runs(seed):
    chance = random.Random(seed)
    comparison = ComparisonWithFailures(chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS // 2), quick_every=10))
def test_state_machine_matches_the_reference_model_with_cancelled_runs_and_paused_jobs(seed):
    chance = random.Random(seed)
    comparison = ComparisonWithInterventions(chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_long(range(LONG_RUNS // 2), in_gate=3))
def test_state_machine_matches_the_reference_model_with_declared_jobs(seed):
    """The comparison with kept output has these commands too, but seldom under version 14."""
    chance = random.Random(seed)
    comparison = ComparisonWithDeclarations(chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS // 2), quick_every=10))
def test_state_machine_matches_the_reference_model_with_kept_output(seed):
    chance = random.Random(seed)
    comparison = ComparisonWithOutputs(chance.choice)
    comparison.begin()
    for _ in range(STEPS_EACH):
        getattr(comparison, chance.choice(STEPS))()
        comparison.check()


@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS // 2), quick_every=5))
def test_state_machine_matches_the_reference_model_during_mass_expiries(seed):
    chance = random.Random(seed)
    comparison = ComparisonWithLapses(chance.choice)
    comparison.begin()
    for step in (["crowd"] * 6 + ["at_the_next_bound", "crowd", "crowd", "entry"]) * 3:
        getattr(comparison, step)()
        comparison.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_slow(range(LONG_RUNS), quick_every=5))
def test_state_machine_matches_the_reference_model_with_long_chains_of_waiters(seed):
    """Passing and deadlocks need many agents that hold one lock and wait for another."""
    comparison = Comparison(random.Random(seed).choice)
    comparison.begin()
    for _ in range(40):
        comparison.contend()
    comparison.check()


class MachineAndModel(RuleBasedStateMachine):
    """Lets Hypothesis choose the steps, and shrink any history on which the state machine and the model differ."""

    @initialize(data=st.data())
    def begin(self, data):
        kind = data.draw(
            st.sampled_from([Comparison, ComparisonWithRuns, ComparisonWithStops, ComparisonWithSchedules])
        )
        self.comparison = kind(lambda values: data.draw(st.sampled_from(values)))
        self.comparison.begin()

    @rule(step=st.sampled_from(STEPS), data=st.data())
    def step(self, step, data):
        self.comparison.pick = lambda values: data.draw(st.sampled_from(values))
        getattr(self.comparison, step)()

    @invariant()
    def the_same(self):
        self.comparison.check()

    def teardown(self):
        for answered in self.comparison.seen:
            event(answered)


MachineAndModel.TestCase.settings = settings(
    stateful_step_count=30,
    phases=[Phase.explicit, Phase.reuse, Phase.generate, Phase.shrink],  # Phase.explain takes minutes here
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
# Hypothesis shrinks a failure for at most 300 s.
TestMachineAndModel = REPETITION(pytest.mark.timeout(3_000)(MachineAndModel.TestCase))
