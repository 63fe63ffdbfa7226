"""Tests the checker and its model on small histories. `make integration` runs them against real nodes."""

import re
from pathlib import Path

import pytest

from tests.suites.linearizability.checker import NotLinearizable, check
from tests.suites.linearizability.counts import missing
from tests.suites.linearizability.history import Call, Holder, IsLocked, List, Lock, Operation, Unlock

EXCLUSIVE = {"a": "EXCLUSIVE"}
SHARED = {"a": "SHARED"}
SET = {"a": "EXCLUSIVE", "b": "EXCLUSIVE"}
ANN = Holder("a", "EXCLUSIVE", "ann", 1)

GRANT = Lock("ann", EXCLUSIVE, 0, "GRANTED", 1)
SHARED_GRANT = Lock("ann", SHARED, 0, "GRANTED", 1)
SET_GRANT = Lock("ann", SET, 0, "GRANTED", 1)
LEASE = Lock("ann", EXCLUSIVE, 30, "GRANTED", 1)
LOST = Lock("ann", EXCLUSIVE, 30, "LOST", 1)
WITHDRAWN = Lock("ann", EXCLUSIVE, 0, "WITHDRAWN")
NEXT_GRANT = Lock("bob", EXCLUSIVE, 0, "GRANTED", 2)
REFUSAL = Lock("bob", EXCLUSIVE, 0, "HELD_BY_OTHER")
RELEASE = Unlock(1, "RELEASED")
NOT_HELD = Unlock(1, "NOT_HELD")
HELD = IsLocked("a", True, [ANN])
FREE = IsLocked("a", False, [])


def in_turn(*operations: Operation, start: float = 1) -> list[Call]:
    """Returns calls that do not overlap, one each second."""
    return [Call(start + index, start + index + 0.5, operation) for index, operation in enumerate(operations)]


VALID = {
    "one holder after another": in_turn(FREE, GRANT, HELD, List([ANN]), REFUSAL, RELEASE, NOT_HELD, NEXT_GRANT),
    "two shared holders": in_turn(SHARED_GRANT, Lock("bob", SHARED, 0, "GRANTED", 2)),
    "different names": in_turn(GRANT, Lock("bob", {"b": "EXCLUSIVE"}, 0, "GRANTED", 2), HELD),
    "whole set": in_turn(SET_GRANT, List([ANN._replace(name="b"), ANN]), RELEASE, List([])),
    "reads during a slow grant": [Call(0, 9, GRANT), *in_turn(FREE, HELD)],
    "slow read of a past state": [Call(0, 9, HELD), *in_turn(GRANT, RELEASE)],
    "grant answered before the release": [Call(0, 1, GRANT), Call(2, 5, NEXT_GRANT), Call(3, 9, RELEASE)],
    "calls that meet at one instant": [Call(0, 1, HELD), Call(1, 2, GRANT)],
    "lease counted from its request": [Call(0, 9, LEASE), Call(29, 29.8, NEXT_GRANT)],
    "late expiry": [Call(0, 1, LEASE), *in_turn(HELD, FREE, NOT_HELD, start=100)],
    "expiry before a retry": [Call(0, 40, LOST), *in_turn(HELD)],
    "withdrawn request that held its lock": [Call(0, 9, WITHDRAWN), *in_turn(REFUSAL, HELD, NEXT_GRANT)],
    "withdrawn request that held nothing": in_turn(NEXT_GRANT, WITHDRAWN),
}

INVALID = {
    "two exclusive holders": [Call(0, 2, GRANT), Call(1, 3, NEXT_GRANT)],
    "exclusive after shared": in_turn(SHARED_GRANT, NEXT_GRANT),
    "shared after exclusive": in_turn(GRANT, Lock("bob", SHARED, 0, "GRANTED", 2)),
    "refusal of a free lock": in_turn(REFUSAL),
    "reused token": in_turn(GRANT, RELEASE, Lock("bob", EXCLUSIVE, 0, "GRANTED", 1)),
    "half of a set": [Call(0, 9, SET_GRANT), *in_turn(List([ANN]))],
    "stale IsLocked": in_turn(GRANT, FREE),
    "stale List": in_turn(GRANT, RELEASE, List([ANN])),
    "reads that go back in time": [Call(0, 9, GRANT), *in_turn(HELD, FREE)],
    "read of a wrong token": in_turn(GRANT, List([ANN._replace(token=2)])),
    "free lock with a holder": in_turn(GRANT, IsLocked("a", False, [ANN])),
    "Lock applied twice": in_turn(SHARED_GRANT, List([Holder("a", "SHARED", "ann", token) for token in (1, 2)])),
    "Unlock applied twice": in_turn(GRANT, NOT_HELD),
    "two releases of one hold": in_turn(GRANT, RELEASE, RELEASE),
    "early expiry": [Call(0, 1, LEASE), Call(29, 29.6, FREE)],
    "early expiry before a retry": [Call(0, 9, LOST)],
    "expiry without a TTL": [Call(0, 1, GRANT), Call(100, 101, FREE)],
    "expired hold that returns": [Call(0, 1, LEASE), *in_turn(FREE, HELD, start=100)],
    "lost hold that stays": [Call(0, 40, LOST), Call(41, 42, HELD)],
    "withdrawn hold that stays": in_turn(WITHDRAWN, REFUSAL),
    "withdrawn hold that returns": [Call(0, 9, WITHDRAWN), *in_turn(HELD, FREE, HELD)],
    "unexpected outcome": in_turn(Lock("ann", EXCLUSIVE, 0, "TIMED_OUT")),
}


def rejected_calls(history: list[Call]) -> list[str]:
    try:
        check(history)
    except NotLinearizable as error:
        return re.findall(r"^>(.*)", str(error), re.MULTILINE)
    return []


@pytest.mark.parametrize("name", VALID)
def test_checker_accepts_a_linearizable_history(name):
    assert rejected_calls(VALID[name]) == []


@pytest.mark.parametrize("name", INVALID)
def test_checker_rejects_the_impossible_call_at_the_end_of_a_history(name):
    assert rejected_calls(INVALID[name]) == [str(INVALID[name][-1])]


def test_failure_shows_only_the_calls_that_cannot_be_ordered():
    history = [Call(0, 1, FREE), Call(2, 3, GRANT, (1, 2)), Call(4, 6, FREE), Call(5, 7, REFUSAL), Call(8, 9, RELEASE)]
    with pytest.raises(NotLinearizable) as raised:
        check(history)
    assert str(raised.value).splitlines()[1:] == [
        "    2.000 to   3.000  node 2  Lock(a EXCLUSIVE, owner=ann, ttl=0) -> GRANTED with token 1 (attempt 2)",
        ">   4.000 to   6.000  node 1  IsLocked(a) -> False []",
        "    5.000 to   7.000  node 1  Lock(a EXCLUSIVE, owner=bob, ttl=0) -> HELD_BY_OTHER",
        "Before that response, the holders were one of:",
        "  [a EXCLUSIVE by ann with token 1]",
    ]


def test_history_of_reads_alone_is_incomplete():
    lacking = ["grants", "refusals", "releases", "expiries", "retried writes", "calls on streams"]
    assert missing(in_turn(FREE, List([]))) == lacking


def test_history_with_every_kind_of_event_is_complete():
    later = in_turn(HELD, REFUSAL, NOT_HELD, NEXT_GRANT, Unlock(2, "RELEASED"), List([]), start=30)
    assert missing([Call(0, 1, LEASE, (1, 2)), Call(2, 3, HELD, ()), *later]) == []


def test_second_unlock_does_not_count_as_an_expiry():
    assert "expiries" in missing(in_turn(LEASE, RELEASE, NOT_HELD))


@pytest.mark.parametrize("file", ["history.py", "model.py", "checker.py"])
def test_model_and_checker_import_nothing_of_lockd(file):
    source = Path(__file__).with_name(file).read_text()
    imported = re.findall(r"^(?:from|import) ((?:lockd|tests)\S*)", source, re.MULTILINE)
    assert set(imported) <= {"tests.suites.linearizability", "tests.suites.linearizability.history"}
