"""Tests the checks of lock objects on small records: their beliefs, their order and their health."""

from dataclasses import replace

import pytest

from tests.suites.linearizability import plants
from tests.suites.linearizability.beliefs import check_beliefs, check_order
from tests.suites.linearizability.counts import count_beliefs
from tests.suites.linearizability.health import Conditions, Health, SlowSpan, Span, check_health
from tests.suites.linearizability.history import Belief, Call, Get, Holder, List, Violation, Waiter

ANN = Holder("a", "EXCLUSIVE", "ann", 1)
BOB = Holder("a", "EXCLUSIVE", "bob", 2)
ANN_WAITS = Waiter("EXCLUSIVE", "ann", arrival=1)
BOB_WAITS = Waiter("EXCLUSIVE", "bob", arrival=2)
BOTH_WAIT = Call(0, 1, Get("a", [], [ANN_WAITS, BOB_WAITS]))


def belief(holder: Holder, began: float, until: float) -> Belief:
    return Belief(holder, 30, began, until, left=until)


def loss(ttl_s: float) -> Belief:
    return Belief(ANN, ttl_s, began=10, until=90, left=90, is_lost=True, error="No renewal succeeded.")


def conditions(
    *outages: Span, nodes: int = 3, stalls: tuple[Span, ...] = (), slow: tuple[SlowSpan, ...] = ()
) -> Conditions:
    """Returns the conditions of a run of 100 seconds, in which this many of three nodes had the outages."""
    always = [tenth / 10 for tenth in range(1000)]
    interrupted = [time for time in always if not any(span.began < time < span.ended for span in outages)]
    return Conditions([interrupted] * nodes + [always] * (3 - nodes), stalls, slow)


@pytest.mark.parametrize(
    "beliefs",
    [
        [belief(ANN, 0, 5), belief(BOB, 5, 9)],
        [belief(ANN, 0, 5), belief(BOB._replace(name="b"), 1, 9)],
        [belief(ANN._replace(mode="SHARED"), 0, 5), belief(BOB._replace(mode="SHARED"), 1, 9)],
    ],
)
def test_beliefs_that_do_not_conflict_pass(beliefs):
    check_beliefs(beliefs, [])


@pytest.mark.parametrize("began", [0, 4, 6])
def test_belief_fails_if_it_lasts_beyond_the_start_of_a_later_hold(began):
    with pytest.raises(Violation, match="the lock had passed on"):
        check_beliefs([belief(ANN, 5, 9), belief(BOB._replace(mode="SHARED"), began, began + 2)], [])


@pytest.mark.parametrize("read", [List([]), Get("a", [], []), List([ANN._replace(token=2)])])
def test_belief_fails_only_if_a_read_without_its_hold_lies_within_it(read):
    check_beliefs([belief(ANN, 2, 5)], [Call(1, 3, read), Call(4, 6, read), Call(3, 4, Get("b", [], []))])
    with pytest.raises(Violation, match="this read does not show"):
        check_beliefs([belief(ANN, 2, 5)], [Call(3, 4, read)])


def test_lock_object_that_overtakes_a_waiter_fails():
    with pytest.raises(Violation, match="bob has overtaken ann"):
        check_order([BOTH_WAIT, Call(2, 3, Get("a", [BOB], [ANN_WAITS]))])


def test_lock_object_may_pass_one_that_had_to_ask_again():
    check_order([BOTH_WAIT, Call(2, 3, Get("a", [BOB], [ANN_WAITS._replace(arrival=3)]))])


def test_lock_object_that_had_to_ask_again_has_overtaken_nobody():
    held = Get("a", [BOB], [ANN_WAITS])
    check_order([Call(-2, -1, held), BOTH_WAIT])
    check_order([Call(0, 1, Get("a", [BOB], [ANN_WAITS, BOB_WAITS])), Call(2, 3, held)])


@pytest.mark.parametrize(
    ("lost", "during"),
    [
        (loss(2), conditions()),
        (loss(2), conditions(Span(70, 80))),
        (loss(30), conditions(Span(70, 79.9))),
        (loss(30), conditions(Span(60, 95), nodes=1)),
        (loss(30), conditions(Span(20, 50), stalls=(Span(20, 50), Span(80, 81)))),
        (loss(30), conditions(slow=(SlowSpan(Span(20, 95), delay_s=2),))),
        (loss(2), conditions(slow=(SlowSpan(Span(20, 80), delay_s=2),))),
    ],
)
def test_loss_of_a_healthy_holder_fails(lost, during):
    check_health([replace(lost, is_lost=False)], during)
    with pytest.raises(Violation, match=r"A healthy holder has lost its lock:\n.*\nNo renewal succeeded"):
        check_health([lost], during)


@pytest.mark.parametrize(
    ("lost", "during", "reason"),
    [
        (loss(30), conditions(Span(70, 80.1)), Health.LONG_OUTAGE),
        (loss(30), conditions(Span(40, 61)), Health.LONG_OUTAGE),
        (loss(2), conditions(Span(88, 89), nodes=1), Health.LONG_OUTAGE),
        (loss(2), conditions(slow=(SlowSpan(Span(80, 95), delay_s=0.1),)), Health.LONG_OUTAGE),
        (loss(20), conditions(slow=(SlowSpan(Span(80, 95), delay_s=2),)), Health.LONG_OUTAGE),
        (loss(2), conditions(stalls=(Span(88, 88.3),)), Health.STALL),
        (loss(16), conditions(stalls=(Span(80, 81.9), Span(82, 83.9), Span(84, 85.9))), Health.STALL),
        (replace(loss(30), is_cut_off=True), conditions(), Health.CUT_OFF),
    ],
)
def test_holder_that_was_not_healthy_is_left_out_and_counted(lost, during, reason):
    check_health([lost], during)
    assert count_beliefs([lost], [], during)[reason.value] == 1


def test_holder_does_not_count_as_healthy_until_every_node_has_answered_after_its_hold():
    assert conditions(Span(89.9, 100), nodes=1).health_of(replace(loss(2), is_lost=False)) is Health.LONG_OUTAGE


def test_holder_that_needed_no_renewal_does_not_count_as_healthy():
    assert count_beliefs([belief(ANN, 0, 29), belief(BOB, 30, 61)], [], conditions())[Health.UNDISTURBED.value] == 1


@pytest.mark.parametrize("plant", (plants.IN_NODES | plants.IN_CLIENT).values(), ids=lambda plant: plant.__name__)
def test_planted_bug_finds_the_code_that_it_replaces(plant):
    with plant():
        pass
