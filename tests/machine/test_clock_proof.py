"""Tests on random schedules that no lease ends early, as apply.py proves, and shows which changes would break that."""

from collections import Counter

import pytest

from lockd.machine.apply import apply
from lockd.machine.commands import Batch, BeginEpoch, Entry
from lockd.machine.index.deadlines import DeadlineIndex
from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from lockd.raft.leader_term import LeaderTerm
from tests.machine.driver import Machine, ended, lock
from tests.machine.schedules import Schedule
from tests.support.tiers import mostly_long

SCHEDULES = 1_500


@pytest.mark.slow
@pytest.mark.parametrize("part", mostly_long(range(3)))
def test_no_lease_expires_early_in_random_simulations_of_clocks_and_leader_changes(part):
    seen: Counter[str] = Counter()
    seeds = range(part, SCHEDULES, 3)
    for seed in seeds:
        tally = Schedule(seed).run()
        assert tally.early == 0, f"Schedule({seed})"
        assert tally.outran_ms < 1, f"Schedule({seed})"  # c(k) - c(j) <= w(k) - w(j), apart from rounding down
        seen.update(expired=tally.expired, renewed=tally.renewed, epochs=tally.epochs, stale=tally.stale)
    assert min(seen[what] for what in ("expired", "renewed", "epochs", "stale")) > 3 * len(seeds)


def test_lease_does_not_expire_exactly_at_its_deadline_because_the_clock_is_rounded_down():
    """A grant at 0.9 ms is stamped 0. At 10.0 ms the clock is at the deadline, but only 9.1 of 10 ms have passed."""
    machine, reign = Machine(), LeaderTerm(term=1, max_step_s=1)
    reign.begin(clock_ms=0, now=0.0)
    machine.entry(lock("jobs", ttl_ms=10), at=reign.read_clock(0.0009))
    assert ended(machine.entry(at=reign.read_clock(0.01))) == []
    assert machine.clock_ms == 10


# -- mutants: each is a plausible but wrong design


def a_stale_entry_moves_the_clock(state: State, entry: Entry, append_term: int) -> Applied:
    if isinstance(entry, Batch) and entry.stamp_ms > state.scalars.clock_ms:
        state.set_scalars(clock_ms=entry.stamp_ms)
    return apply(state, entry, append_term)


def without_terms(state: State, entry: Entry, append_term: int) -> Applied:
    """Makes batches count by their epoch alone. That does not harm leases by itself, but the next two
    mutants need it.
    """
    return apply(state, entry, entry.epoch)


def without_terms_any_beginning_is_taken(state: State, entry: Entry, append_term: int) -> Applied:
    if isinstance(entry, BeginEpoch):
        state.set_scalars(epoch=entry.epoch)
        return Applied()
    return without_terms(state, entry, append_term)


class DueAtTheBound(DeadlineIndex[int]):
    def due(self, clock: int) -> int | None:
        return super().due(clock + 1)


class EndsAtTheDeadline(State):
    def __init__(self) -> None:
        super().__init__()
        self.lease_deadlines = DueAtTheBound()


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param({"machine": a_stale_entry_moves_the_clock}, id="a stale entry moves the clock"),
        pytest.param({"machine": without_terms_any_beginning_is_taken}, id="any beginning is taken"),
        pytest.param({"machine": without_terms, "base_at_proposal": True}, id="base at proposal"),
        pytest.param({"state": EndsAtTheDeadline}, id="ends at the deadline"),
    ],
)
def test_random_simulations_detect_early_lease_expiry_in_each_state_machine_mutant(mutant):
    assert any(Schedule(seed, **mutant).run().early for seed in range(SCHEDULES))
