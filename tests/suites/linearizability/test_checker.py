"""Tests the checker and its model on small histories. `make integration` runs them against real nodes."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.suites.linearizability import checker
from tests.suites.linearizability.checker import NotLinearizable, Undecided, check
from tests.suites.linearizability.counts import count_calls, missing
from tests.suites.linearizability.history import (
    Call,
    CloseSession,
    Get,
    Holder,
    IsLocked,
    KeepAlive,
    List,
    Lock,
    OpenSession,
    Operation,
    Renew,
    Unlock,
    Waiter,
)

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

RENEWAL = Renew(1, 30, "RENEWED")
WAIT = Lock("bob", EXCLUSIVE, 0, "GRANTED", 2, wait_s=20)
NEXT_WAIT = Lock("cat", EXCLUSIVE, 0, "GRANTED", 3, wait_s=20)
TIMEOUT = replace(WAIT, outcome="TIMED_OUT", token=0)
CANCELLED = replace(WAIT, outcome="CANCELLED", token=0)
BOB = Holder("a", "EXCLUSIVE", "bob", 2)
BOB_WAITS = Get("a", [ANN], [Waiter("EXCLUSIVE", "bob")])
BOTH_WAIT = Get("a", [ANN], [Waiter("EXCLUSIVE", "bob"), Waiter("EXCLUSIVE", "cat")])
CAT_WAITS_FIRST = Get("a", [ANN], BOTH_WAIT.waiters[::-1])

OPEN = OpenSession(7, 30)
KEPT = KeepAlive(7, 30, "RENEWED")
NOT_KEPT = KeepAlive(7, 30, "SESSION_ENDED")
SESSION_GRANT = replace(GRANT, session=7)
SESSION_WAIT = replace(WAIT, session=7)
ENDED_WAIT = replace(SESSION_WAIT, outcome="SESSION_ENDED", token=0)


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
    "renewal of a late lease": [Call(0, 1, LEASE), *in_turn(RENEWAL, HELD, start=40)],
    "renewal after the expiry": [Call(0, 1, LEASE), Call(29, 30, Renew(1, 30, "NOT_HELD"))],
    "renewal counted from its request": [Call(0, 1, LEASE), Call(10, 19, RENEWAL), Call(39, 39.8, FREE)],
    "wait for a free lock": in_turn(WAIT),
    "wait until a release": [Call(0, 1, GRANT), Call(2, 9, WAIT), *in_turn(BOB_WAITS, RELEASE, start=3)],
    "wait until an expiry": [Call(0, 1, LEASE), Call(20, 30, WAIT)],
    "wait that times out": [Call(0, 1, GRANT), Call(2, 22, TIMEOUT), *in_turn(RELEASE, FREE, start=30)],
    "cancelled wait": [Call(0, 1, GRANT), Call(2, 5, CANCELLED), Call(3, 4, BOB_WAITS), Call(6, 7, HELD)],
    "cancelled wait that was granted": [Call(0, 9, CANCELLED), Call(1, 2, List([BOB])), Call(10, 11, FREE)],
    "waiters in an order that nobody saw": [
        Call(0, 1, GRANT),
        Call(2, 9, NEXT_WAIT),
        Call(3, 9, WAIT),
        *in_turn(RELEASE, Unlock(2, "RELEASED"), start=5),
    ],
    "shared request behind a waiter": [
        Call(0, 1, SHARED_GRANT),
        Call(2, 30, TIMEOUT),
        Call(3, 4, Lock("cat", SHARED, 0, "HELD_BY_OTHER")),
    ],
    "closed session": in_turn(OPEN, SESSION_GRANT, KEPT, HELD, CloseSession(7), FREE, NOT_KEPT, CloseSession(7)),
    "expired session": [*in_turn(OPEN, SESSION_GRANT), *in_turn(FREE, NOT_KEPT, start=31)],
    "wait that ends with its session": [*in_turn(OPEN, GRANT), Call(3, 31, ENDED_WAIT), Call(4, 5, BOB_WAITS)],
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
    "expiry in spite of a renewal": [Call(0, 1, LEASE), Call(10, 11, RENEWAL), Call(39, 39.6, FREE)],
    "renewal that shortens a lease": [*in_turn(LEASE, Renew(1, 2, "RENEWED")), Call(9, 10, FREE)],
    "renewal of an ended hold": in_turn(LEASE, RELEASE, RENEWAL),
    "early refusal of a renewal": in_turn(LEASE, Renew(1, 30, "NOT_HELD")),
    "wait granted beside a holder": in_turn(GRANT, WAIT),
    "lease counted from before its wait": [Call(0, 9, replace(LEASE, wait_s=20, waited_s=8)), Call(35, 36, FREE)],
    "early timeout": [Call(0, 1, GRANT), Call(2, 21, TIMEOUT)],
    "timeout of a wait for a free lock": [Call(0, 30, TIMEOUT)],
    "refusal of a request that may wait": in_turn(GRANT, replace(REFUSAL, wait_s=20)),
    "grant after a timeout": [Call(0, 1, GRANT), Call(2, 22, TIMEOUT), *in_turn(RELEASE, List([BOB]), start=30)],
    "grant after a cancellation": in_turn(GRANT, CANCELLED, RELEASE, List([BOB])),
    "waiter that stays after a cancellation": in_turn(GRANT, CANCELLED, BOB_WAITS),
    "waiter that is granted twice": in_turn(WAIT, Unlock(2, "RELEASED"), List([BOB._replace(token=3)])),
    "waiters that swap places": [
        Call(0, 1, GRANT),
        Call(2, 9, WAIT),
        Call(2, 9, NEXT_WAIT),
        *in_turn(BOTH_WAIT, CAT_WAITS_FIRST, start=3),
    ],
    "waiter that overtakes another": [
        Call(0, 1, GRANT),
        Call(2, 19, NEXT_WAIT),
        *in_turn(CAT_WAITS_FIRST, RELEASE, start=3),
        Call(2, 9, WAIT),
    ],
    "request that overtakes a waiter": [
        Call(0, 1, GRANT),
        Call(2, 9, replace(WAIT, token=3)),
        *in_turn(BOB_WAITS, RELEASE, Lock("cat", EXCLUSIVE, 0, "GRANTED", 2), start=3),
    ],
    "early end of a session": in_turn(OPEN, NOT_KEPT),
    "end of a session in spite of a keep-alive": [Call(0, 1, OPEN), Call(10, 11, KEPT), Call(39, 39.6, NOT_KEPT)],
    "hold that ends before its session": [*in_turn(OPEN, SESSION_GRANT), *in_turn(FREE, KEPT, start=40)],
    "hold that outlasts its session": in_turn(OPEN, SESSION_GRANT, CloseSession(7), HELD),
    "grant in a closed session": in_turn(OPEN, CloseSession(7), SESSION_GRANT),
    "waiter that is granted after its session": [
        *in_turn(OPEN, GRANT),
        Call(3, 19, SESSION_WAIT),
        *in_turn(BOB_WAITS, CloseSession(7), start=4),
    ],
    "wait that ends before its session": in_turn(OPEN, GRANT, ENDED_WAIT),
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


def test_search_that_needs_too_much_memory_is_undecided(monkeypatch):
    monkeypatch.setattr(checker, "CANDIDATES_MAX", 100)
    waits = [Call(2, 30 + number, replace(TIMEOUT, owner=str(number))) for number in range(8)]
    with pytest.raises(Undecided):
        check([Call(0, 1, GRANT), *waits])


def test_search_that_needs_too_much_time_is_undecided(monkeypatch):
    monkeypatch.setattr(checker, "CANDIDATES_MAX", 100)
    history = in_turn(*[FREE] * 100)
    check(history)
    monkeypatch.setattr(checker, "STEPS_PER_CALL", 0)
    with pytest.raises(Undecided):
        check(history)


def test_history_of_reads_alone_lacks_every_other_kind_of_event():
    counts = count_calls(in_turn(FREE, List([])))
    assert set(counts) - set(missing(counts)) == {"IsLocked calls", "List calls", "withdrawals"}


@pytest.mark.parametrize(
    ("kind", "with_it", "without_it"),
    [
        ("expiries", in_turn(LEASE, NOT_HELD), in_turn(LEASE, RELEASE, NOT_HELD)),
        ("waits granted", in_turn(BOB_WAITS, WAIT), in_turn(WAIT)),
        ("waits cancelled", in_turn(BOB_WAITS, CANCELLED), in_turn(CANCELLED)),
        (
            "waits moved to another node",
            [Call(0, 1, BOB_WAITS), Call(0, 9, replace(WAIT, waited_s=1), (1, 2))],
            [Call(0, 1, BOB_WAITS), Call(0, 9, replace(WAIT, waited_s=1), (1, 1))],
        ),
        ("pairs of waiters granted in order", in_turn(BOTH_WAIT, WAIT, NEXT_WAIT), in_turn(BOTH_WAIT, WAIT)),
        ("renewals racing with their expiry", [Call(0, 1, LEASE), Call(29, 30, RENEWAL)], in_turn(LEASE, RENEWAL)),
        ("renewals across a change of leader", in_turn(OPEN, KEPT, start=49), in_turn(OPEN, KEPT, start=51)),
    ],
)
def test_event_is_counted_only_if_the_history_shows_it(kind, with_it, without_it):
    assert count_calls(with_it, elections=[50])[kind] == 1
    assert kind in missing(count_calls(without_it, elections=[50]))


@pytest.mark.parametrize("file", ["history.py", "model.py", "checker.py", "beliefs.py", "health.py"])
def test_model_and_checker_import_nothing_of_lockd(file):
    source = Path(__file__).with_name(file).read_text()
    imported = re.findall(r"^(?:from|import) ((?:lockd|tests)\S*)", source, re.MULTILINE)
    assert set(imported) <= {"tests.suites.linearizability", "tests.suites.linearizability.history"}
