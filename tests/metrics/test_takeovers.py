"""Tests how the histograms of waits and holds count takeovers and conversions."""

from lockd.metrics.locks import LockMetrics
from lockd.serving.metrics.histogram import Histogram
from tests.machine.driver import Machine, convert, shared, take_over, unlock


def count(histogram: Histogram) -> float:
    return dict(histogram.buckets())["+Inf"]


def recorded(machine: Machine) -> LockMetrics:
    metrics = LockMetrics()
    for event in machine.events:
        metrics.record([event])
    return metrics


def test_lock_that_is_taken_over_twice_counts_as_one_wait_and_one_hold_of_the_whole_time():
    machine = Machine()
    ticket = machine.run(take_over(machine.hold("job")), at=250).token
    token = machine.run(take_over(ticket), at=500).token
    assert not recorded(machine).holds
    machine.run(unlock(token), at=1_000)
    metrics = recorded(machine)
    assert count(metrics.waits["job"]) == 1
    assert count(metrics.holds["job"]) == 1
    assert metrics.holds["job"].sum == 1
    assert metrics.replacements["taken_over"] == 2


def test_conversion_after_a_takeover_begins_a_new_hold():
    machine = Machine()
    taken = machine.run(take_over(machine.hold("job")), at=250).token
    machine.run(unlock(machine.run(convert(taken, shared("job")), at=500).token), at=1_000)
    metrics = recorded(machine)
    assert count(metrics.holds["job"]) == 2
    assert metrics.holds["job"].sum == 1


def test_takeovers_are_forgotten_after_missed_events_and_their_holds_still_count_once():
    machine = Machine()
    token = machine.run(take_over(machine.hold("job")), at=250).token
    metrics = recorded(machine)
    machine.hold("in the snapshot")
    metrics.record(machine.entry(unlock(token), at=1_000).events)
    assert count(metrics.holds["job"]) == 1
    assert metrics.holds["job"].sum == 0.75
