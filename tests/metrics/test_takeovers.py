"""Tests how the histograms of waits and holds count takeovers and conversions."""

from lockd.machine.commands import Command
from lockd.machine.outcomes import Granted
from lockd.metrics.locks import LockMetrics
from lockd.serving.metrics.histogram import Histogram
from tests.machine.driver import Machine, convert, shared, take_over, unlock


def count(histogram: Histogram) -> float:
    return dict(histogram.buckets())["+Inf"]


def token_at(machine: Machine, clock_ms: int, command: Command) -> int:
    outcome = machine.run(command, at=clock_ms)
    assert isinstance(outcome, Granted)
    return outcome.token


def recorded(machine: Machine) -> LockMetrics:
    metrics = LockMetrics()
    for event in machine.events:
        metrics.record([event])
    return metrics


def test_lock_that_is_taken_over_twice_counts_as_one_wait_and_one_hold_of_the_whole_time():
    machine = Machine()
    ticket = token_at(machine, 250, take_over(machine.hold("job")))
    token = token_at(machine, 500, take_over(ticket))
    assert not recorded(machine).holds
    machine.run(unlock(token), at=1_000)
    metrics = recorded(machine)
    assert count(metrics.waits["job"]) == 1
    assert count(metrics.holds["job"]) == 1
    assert metrics.holds["job"].sum == 1
    assert metrics.replacements["taken_over"] == 2


def test_conversion_after_a_takeover_begins_a_new_hold():
    machine = Machine()
    taken = token_at(machine, 250, take_over(machine.hold("job")))
    converted = token_at(machine, 500, convert(taken, shared("job")))
    machine.run(unlock(converted), at=1_000)
    metrics = recorded(machine)
    assert count(metrics.holds["job"]) == 2
    assert metrics.holds["job"].sum == 1


def test_takeovers_are_forgotten_after_missed_events_and_their_holds_still_count_once():
    machine = Machine()
    token = token_at(machine, 250, take_over(machine.hold("job")))
    metrics = recorded(machine)
    machine.hold("in the snapshot")
    metrics.record(machine.entry(unlock(token), at=1_000).events)
    assert count(metrics.holds["job"]) == 1
    assert metrics.holds["job"].sum == 0.75
