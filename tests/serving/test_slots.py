"""Tests how much of a shared resource one caller may use."""

from contextlib import ExitStack

import pytest

from lockd.access.limits import per_caller
from lockd.access.limits.per_caller import BUCKET_S, KEPT_BUCKETS, AnonymousUsage
from lockd.serving.errors import Reason, Refused
from lockd.serving.limits.slots import FairSlots


def fill(stack: ExitStack, places: FairSlots, key: str) -> int:
    """Takes slots for one caller until it is refused, and returns how many it got."""
    for count in range(10_001):
        try:
            stack.enter_context(places.slot(key))
        except Refused:
            return count
    raise AssertionError("no end")


def test_one_caller_cannot_use_up_the_whole_stream_limit():
    places = FairSlots("streams_max", 10_000)
    with ExitStack() as stack:
        got = [fill(stack, places, key) for key in ("greedy", "second", "third")]
        assert got == [8889, 988, 110]
        with pytest.raises(
            Refused, match="this caller has 8889 of 10000, and the rest is reserved for others"
        ) as refused:
            stack.enter_context(places.slot("greedy"))
        assert (refused.value.reason, refused.value.limit) == (Reason.LIMIT_REACHED, "streams_max")
        stack.enter_context(places.slot("modest"))
    assert not places._taken


def test_stream_limit_of_one_admits_one_caller_at_a_time():
    places = FairSlots("streams_max", 1)
    with places.slot("a"), pytest.raises(Refused, match="streams_max: 1 of 1 are in use"), places.slot("b"):
        pass
    with places.slot("b"):
        pass


def test_anonymous_connection_quota_counts_only_its_own_open_client_sessions():
    counts, alive = AnonymousUsage(), set(range(3 * per_caller.CONNECTIONS_MIN))
    for session in range(3):
        counts.opened("a", session, alive)
    alive.remove(1)
    assert (counts.sessions("a", alive), counts.sessions("b", alive)) == (2, 0)
    alive -= {0, 2}
    for session in range(3, 2 * per_caller.CONNECTIONS_MIN):
        counts.opened(f"connection {session}", session, alive)
        alive.discard(session)
    assert len(counts._sessions) <= per_caller.CONNECTIONS_MIN + 1


def test_closed_sessions_of_a_long_lived_anonymous_connection_are_forgotten():
    counts = AnonymousUsage()
    for session in range(3 * per_caller.CONNECTIONS_MIN):
        counts.opened("a", session, alive={0, session})
    assert len(counts._sessions["a"]) <= per_caller.CONNECTIONS_MIN + 1
    assert counts.sessions("a", alive={0}) == 1


def test_old_requests_stop_counting_towards_an_unauthenticated_connections_quota(monkeypatch: pytest.MonkeyPatch):
    now = 1000.0
    monkeypatch.setattr(per_caller, "monotonic", lambda: now)
    counts = AnonymousUsage()
    for _ in range(KEPT_BUCKETS):
        counts.add_records("a")
        counts.add_records("a")
        now += BUCKET_S
    assert 2 * KEPT_BUCKETS - 2 <= counts.requests("a") <= 2 * KEPT_BUCKETS
    now += KEPT_BUCKETS * BUCKET_S
    assert counts.requests("a") == 0
    for number in range(per_caller.CONNECTIONS_MIN + 1):
        counts.add_records(f"connection {number}")
    assert "a" not in counts._requests
