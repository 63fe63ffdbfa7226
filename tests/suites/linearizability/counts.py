"""Counts what happened in a run, so that one which has tested nothing cannot pass."""

from collections.abc import Collection, Iterator, Sequence

from tests.suites.linearizability.beliefs import queued_pairs
from tests.suites.linearizability.health import HEALTHY, Conditions, Health
from tests.suites.linearizability.history import (
    Belief,
    Call,
    CloseSession,
    Get,
    IsLocked,
    KeepAlive,
    List,
    Lock,
    OpenSession,
    Renew,
    Unlock,
)
from tests.suites.linearizability.lock_objects import COMPUTING
from tests.suites.linearizability.turns import TTL_S

RACE_SHARE = 0.1
"""A renewal races with its expiry if it is sent within this share of the TTL before or after that."""

ACROSS_ELECTIONS = "renewals across a change of leader"
OPTIONAL = ("withdrawals", Health.UNDISTURBED.value, Health.LONG_OUTAGE.value, Health.STALL.value)
"""Withdrawals depend on a race, and the others on the machine's load, so a run need not have any."""


def count_calls(history: Sequence[Call], elections: Sequence[float] = ()) -> dict[str, int]:
    """Returns the number of events of each kind. A hold has expired if its client could not release it."""
    operations = [call.operation for call in history]
    locks = [(call, call.operation) for call in history if isinstance(call.operation, Lock)]
    outcomes = [lock.outcome for _, lock in locks]
    unlocks = [each for each in operations if isinstance(each, Unlock)]
    released = {unlock.token for unlock in unlocks if unlock.outcome == "RELEASED"}
    queued = {waiter.owner for each in operations if isinstance(each, Get) for waiter in each.waiters}
    waits = [(call, lock) for call, lock in locks if lock.owner in queued]
    granted = {lock.owner for _, lock in waits if lock.outcome == "GRANTED"}
    ordered = {(first.owner, second.owner) for _, first, second in queued_pairs(history)}
    renewals = [*_renewals(history)]
    renewal_outcomes = [(type(renewal), renewal.outcome) for _, _, renewal in renewals]
    return {
        "grants": outcomes.count("GRANTED") + outcomes.count("LOST"),
        "refusals": outcomes.count("HELD_BY_OTHER"),
        "releases": len(released),
        "expiries": len({unlock.token for unlock in unlocks} - released) + outcomes.count("LOST"),
        "withdrawals": outcomes.count("WITHDRAWN"),
        "retried writes": sum(len(call.nodes) > 1 for call in history),
        "calls on streams": sum(not call.nodes for call in history),
        "IsLocked calls": sum(isinstance(each, IsLocked) for each in operations),
        "Get calls": sum(isinstance(each, Get) for each in operations),
        "List calls": sum(isinstance(each, List) for each in operations),
        "waits granted": len(granted),
        "waits timed out": outcomes.count("TIMED_OUT"),
        "waits cancelled": sum(lock.outcome == "CANCELLED" for _, lock in waits),
        "waits moved to another node": sum(len({*call.nodes}) > 1 and lock.waited_s > 0 for call, lock in waits),
        "waits ended by their session": sum(lock.outcome == "SESSION_ENDED" and lock.wait_s > 0 for _, lock in locks),
        "pairs of waiters granted in order": sum({*pair} <= granted for pair in ordered),
        "renewals": renewal_outcomes.count((Renew, "RENEWED")),
        "renewals refused": renewal_outcomes.count((Renew, "NOT_HELD")),
        "renewals racing with their expiry": sum(
            abs((call.sent - before.sent) / _ttl_of(before) - 1) < RACE_SHARE for before, call, _ in renewals
        ),
        "late renewals after a longer TTL": sum(
            isinstance(before.operation, Renew) and min(call.sent - before.sent, _ttl_of(before)) > TTL_S
            for before, call, _ in renewals
        ),
        ACROSS_ELECTIONS: sum(
            any(before.sent < time < call.answered for time in elections) for before, call, _ in renewals
        ),
        "sessions opened": sum(isinstance(each, OpenSession) for each in operations),
        "grants in sessions": sum(lock.outcome == "GRANTED" and lock.session > 0 for _, lock in locks),
        "keep-alives": renewal_outcomes.count((KeepAlive, "RENEWED")),
        "keep-alives refused": renewal_outcomes.count((KeepAlive, "SESSION_ENDED")),
        "sessions closed": sum(isinstance(each, CloseSession) for each in operations),
    }


def count_beliefs(beliefs: Sequence[Belief], reads: Sequence[Call], conditions: Conditions) -> dict[str, int]:
    """Returns the number of holds of each kind. Health counts only if the holder depended on a renewal."""
    tested = [belief for belief in beliefs if belief.is_lost or belief.until - belief.began > belief.ttl_s]
    health = [conditions.health_of(belief) for belief in tested]
    owners = {belief.holder.owner for belief in beliefs}
    ordered = {(first.owner, second.owner) for _, first, second in queued_pairs(reads)}
    return {
        "blocking lock objects": sum(not belief.is_async for belief in beliefs),
        "asyncio lock objects": sum(belief.is_async for belief in beliefs),
        "pairs of lock objects granted in order": sum({*pair} <= owners for pair in ordered),
        "holds of several TTLs": sum(belief.until - belief.began > 2 * belief.ttl_s for belief in beliefs),
        "holds that outlasted their TTL in a C call": sum(
            belief.holder.name.startswith(COMPUTING.name) and not belief.is_lost for belief in tested
        ),
        "locks lost": sum(belief.is_lost for belief in beliefs),
        "healthy holders": sum(each in HEALTHY for each in health),
        **{each.value: health.count(each) for each in Health},
    }


def missing(counts: dict[str, int], but: Collection[str] = ()) -> list[str]:
    """Returns the kinds of event that a run needs, and that have not occurred."""
    return [kind for kind, number in counts.items() if not number and kind not in (*OPTIONAL, *but)]


def _ttl_of(call: Call) -> float:
    assert isinstance(call.operation, Lock | Renew | OpenSession | KeepAlive)
    return call.operation.ttl_s


def _renewals(history: Sequence[Call]) -> Iterator[tuple[Call, Call, Renew | KeepAlive]]:
    """Yields each renewal, after the call that granted or last renewed its lease."""
    latest: dict[tuple[str, int], Call] = {}
    for call in sorted(history, key=lambda call: call.sent):
        match operation := call.operation:
            case Lock(token=token) | Renew(token=token):
                lease = ("hold", token)
            case OpenSession(session=session) | KeepAlive(session=session):
                lease = ("session", session)
            case _:
                continue
        if isinstance(operation, Renew | KeepAlive) and lease in latest:
            yield latest[lease], call, operation
        latest[lease] = call
