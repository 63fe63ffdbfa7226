"""Tests that the checker accepts correct records, and finds each kind of violation that is planted in them."""

import math

import pytest

from tests.support.checker import WINDOW_S, Checker, Violation, check_exclusion, check_runs
from tests.support.tally import Attempt, Hold, Seen, Tally

# ---- holds


def test_consecutive_shared_unrelated_and_empty_holds_are_accepted():
    check_exclusion(
        [
            Hold(["a"], 1, 1.0, 2.0),
            Hold(["a"], 1, 2.0, 3.0, continues=True),
            Hold(["b"], 2, 1.5),
            Hold(["a"], 4, 3.0, 5.0, shared=True),
            Hold(["a"], 3, 4.0, 6.0, shared=True),
            Hold(["a"], 0, 5.0, 4.5, owner="a Redis client that was answered after its TTL"),
            Hold(["a"], 0, 6.0, 7.0),
        ]
    )


@pytest.mark.parametrize(
    ("holds", "message"),
    [
        ([Hold(["a"], 1, 1.0, 2.0), Hold(["a"], 2, 1.9, 3.0)], "a had two holders"),
        ([Hold(["a"], 1, 1.0, math.inf), Hold(["a"], 2, 2.0, 3.0)], "a had two holders"),
        ([Hold(["a"], 0, 1.0, 2.0), Hold(["a"], 0, 1.5, 3.0)], "a had two holders"),
        ([Hold(["a", "b"], 1, 1.0, 2.0), Hold(["b", "c"], 2, 1.5, 3.0)], "b had two holders"),
        ([Hold(["a"], 1, 1.0, 2.0), Hold(["a"], 2, 1.5, 3.0, shared=True)], "a had two holders"),
        (
            [Hold(["a"], 1, 0.0, 9.0, shared=True), Hold(["a"], 2, 1.0, 2.0, shared=True), Hold(["a"], 3, 3.0, 4.0)],
            "a had two holders",
        ),
        ([Hold(["a"], 1, 1.0, 2.0), Hold(["b"], 1, 3.0, 4.0)], "token 1 was granted twice"),
        ([Hold(["a"], 2, 1.0, 2.0), Hold(["a"], 1, 3.0, 4.0)], "a had token 1 after token 2"),
        ([Hold(["a"], 2, 1.0, 2.0), Hold(["b"], 1, 4.0, 5.0, asked=3.0)], "token 1 was requested after token 2"),
    ],
)
def test_conflicting_holds_and_wrong_tokens_are_violations(holds, message):
    with pytest.raises(Violation, match=message):
        check_exclusion(holds)


def test_overlap_is_found_when_the_earlier_hold_is_reported_later():
    checker = Checker()
    checker.add(Tally(holds=[Hold(["a"], 2, 2.0, 3.0), Hold(["a"], 3, 60.0, 61.0)]))
    with pytest.raises(Violation, match="a had two holders"):
        checker.add(Tally(holds=[Hold(["a"], 1, 1.0, 2.5)]))


def test_hold_that_was_never_released_is_never_forgotten():
    checker = Checker()
    checker.add(Tally(holds=[Hold(["a"], 1, 1.0), Hold(["b"], 2, 2 * WINDOW_S, 3 * WINDOW_S)]))
    assert checker.held == {"a": 1}
    with pytest.raises(Violation, match="a had two holders"):
        checker.add(Tally(holds=[Hold(["a"], 3, 4 * WINDOW_S)]))


# ---- run records


def attempts(*outcomes):
    return [Attempt("build", "v1", token, outcome) for token, outcome in outcomes]


@pytest.mark.parametrize(
    ("tries", "success"),
    [
        (attempts((1, "failed"), (2, "unknown"), (3, "succeeded"), (3, "skipped"), (0, "skipped")), 3),
        (attempts((1, "unknown"), (1, "skipped")), 1),
        (attempts((1, "failed"), (2, "unknown")), None),
    ],
)
def test_attempts_that_agree_with_their_record_are_accepted(tries, success):
    check_runs(tries, {("build", "v1"): success} if success else {})


@pytest.mark.parametrize(
    ("tries", "success", "message"),
    [
        (attempts((1, "succeeded")), None, "a success was lost"),
        (attempts((1, "succeeded"), (2, "succeeded")), 2, "a success was lost"),
        (attempts((1, "failed"), (0, "skipped")), None, "a success was lost"),
        (attempts((1, "succeeded"), (2, "failed")), 1, "ran again"),
        (attempts((1, "failed"), (1, "skipped")), 1, "that attempt did not finish"),
    ],
)
def test_lost_repeated_and_false_successes_are_violations(tries, success, message):
    with pytest.raises(Violation, match=message):
        check_runs(tries, {("build", "v1"): success} if success else {})


# ---- watches and queues


def event(revision, kind, owner="one", names="a", *, shared=False, watcher="first"):
    return Seen(watcher, revision, kind, revision, owner, {f"queue/{name}": shared for name in names})


def checked(*events):
    checker = Checker()
    for each in events:
        checker.add(Tally(events=[each]))
    return checker


@pytest.mark.parametrize("revision", [1, 3])
def test_gap_or_duplicate_in_a_watch_is_a_violation(revision):
    with pytest.raises(Violation, match=f"went from revision 1 to {revision}"):
        checked(event(1, "GRANTED"), event(revision, "RELEASED"))


def test_watch_that_was_told_of_a_compaction_may_skip_events():
    checker = checked(
        event(1, "GRANTED"),
        event(5, "COMPACTED"),
        event(6, "WAITING", "late"),
        event(7, "GRANTED", "queued during the gap"),
    )
    checker.add(Tally(holds=[Hold(["a"], token, token, token + 0.5) for token in (1, 3, 7)]))
    checker.finish({})
    assert checker.compactions == 1


def test_watchers_that_disagree_on_an_event_are_a_violation():
    checker = checked(event(1, "GRANTED"), event(1, "GRANTED", watcher="second"), event(2, "RELEASED"))
    with pytest.raises(Violation, match="two watchers disagree"):
        checker.add(Tally(events=[event(2, "EXPIRED", watcher="second")]))


def test_grant_that_no_watch_showed_is_a_violation():
    checker = checked(event(1, "GRANTED"), event(2, "RELEASED"), event(3, "GRANTED", "two"))
    checker.add(Tally(holds=[Hold(["a"], token, token, token + 0.5) for token in (1, 2, 3)]))
    with pytest.raises(Violation, match=r"no watch showed the grants of tokens \[2\]"):
        checker.finish({})


def test_grant_that_no_client_was_told_of_is_a_violation():
    with pytest.raises(Violation, match="no client was told"):
        checked(event(1, "GRANTED")).finish({})


@pytest.mark.parametrize("shared", [False, True])
def test_request_that_overtakes_a_conflicting_waiter_is_a_violation(shared):
    with pytest.raises(Violation, match="late overtook set"):
        checked(event(1, "WAITING", "set", "ad"), event(2, "GRANTED", "late", "a", shared=shared))


@pytest.mark.parametrize(
    "events",
    [
        [event(1, "WAITING", "set", "ad"), event(2, "GRANTED", "late", "bc"), event(3, "GRANTED", "set", "ad")],
        [event(1, "WAITING", "set", "ad"), event(2, "GRANTED", "set", "ad"), event(3, "GRANTED", "late", "a")],
        [event(1, "WAITING", "one", shared=True), event(2, "GRANTED", "two", shared=True)],
    ],
)
def test_request_may_pass_waiters_that_it_does_not_conflict_with(events):
    checker = checked(*events)
    checker.check_places_kept(until=3)
    assert checker.queues.contested == 1


@pytest.mark.parametrize("kinds", [("WAITING", "WAITING"), ("WAITING", "LEFT"), ("GRANTED", "GRANTED")])
def test_lost_place_in_a_queue_is_a_violation_unless_it_is_excused(kinds):
    checker = checked(event(1, kinds[0]), event(2, kinds[1]))
    with pytest.raises(Violation, match="lost its place"):
        checker.check_places_kept(until=2)
    checker.excuse_lost_places()
    checker.check_places_kept(until=2)


def test_place_that_is_lost_after_the_fault_was_undone_is_excused():
    checker = checked(event(1, "WAITING"), event(2, "LEFT"))
    checker.check_places_kept(until=1)
    checker.check_places_kept(until=2)
