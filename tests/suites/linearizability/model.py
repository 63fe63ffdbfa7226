"""Specifies locks, queues, leases and sessions as a single server would run them, one step at a time.

The model follows docs/guarantees.md and shares no code with lockd. Each call takes one step, in `apply`. Waits and
leases end in steps of their own, in `pass_time`. They may end late, but never early.

Every call comes with its response, so the model takes only the steps that lead to that response.
"""

import math
from collections.abc import Iterator
from typing import NamedTuple, cast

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
    Renew,
    Unlock,
)

CLOCK_DRIFT = 1.01

GRANTED = ("GRANTED", "LOST")
"""LOST is the response to a retry of a request whose hold has ended."""
GIVEN_UP = ("WITHDRAWN", "CANCELLED")
"""Such a request may have waited and held its locks for a while. Its client never learns the fencing token."""


class Hold(NamedTuple):
    owner: str
    token: int
    modes: tuple[tuple[str, str], ...]
    session: int
    may_end_at: float


class Session(NamedTuple):
    id: int
    may_end_at: float


class State(NamedTuple):
    holds: frozenset[Hold] = frozenset()
    queue: tuple[Call, ...] = ()
    """The Lock calls that are waiting, in order of arrival."""
    sessions: frozenset[Session] = frozenset()
    last_token: int = 0

    def holders(self, name: str = "") -> list[Holder]:
        """Returns the holders of one lock, or of all."""
        every = (Holder(each, mode, hold.owner, hold.token) for hold in self.holds for each, mode in hold.modes)
        return sorted(holder for holder in every if name in ("", holder.name))

    def waiters(self) -> list[Lock]:
        return [cast(Lock, call.operation) for call in self.queue]

    def hold(self, token: int) -> Hold | None:
        return next((hold for hold in self.holds if hold.token == token), None)

    def session(self, id: int) -> Session | None:
        return next((session for session in self.sessions if session.id == id), None)


def apply(state: State, call: Call) -> Iterator[State]:
    """Yields the states that a call can lead to. There are none if its response is impossible in this state."""
    match call.operation:
        case Lock() as lock:
            yield from _request(state, call, lock)

        case Unlock(token, "RELEASED") if hold := state.hold(token):
            yield state._replace(holds=state.holds - {hold})
        case Renew(token, ttl_s, "RENEWED") if hold := state.hold(token):
            renewed = hold._replace(may_end_at=max(hold.may_end_at, _after(call, ttl_s)))
            yield state._replace(holds=state.holds - {hold} | {renewed})
        case Unlock(token, "NOT_HELD") | Renew(token, _, "NOT_HELD") if not state.hold(token):
            yield state

        case OpenSession(id, ttl_s) if not state.session(id):
            yield state._replace(sessions=state.sessions | {Session(id, _after(call, ttl_s))})
        case KeepAlive(id, ttl_s, "RENEWED") if session := state.session(id):
            kept = Session(id, max(session.may_end_at, _after(call, ttl_s)))
            yield state._replace(sessions=state.sessions - {session} | {kept})
        case CloseSession(id) if session := state.session(id):
            yield from _end_session(state, session)
        case CloseSession(id) | KeepAlive(id, _, "SESSION_ENDED") if not state.session(id):
            yield state

        case IsLocked(name, is_locked, holders) if is_locked == bool(holders):
            if _are_same(holders, state.holders(name)):
                yield state
        case Get(name, holders, waiters) if _are_same(holders, state.holders(name)):
            queue = [(lock.modes[name], lock.owner) for lock in state.waiters() if name in lock.modes]
            if [(waiter.mode, waiter.owner) for waiter in waiters] == queue:
                yield state
        case List(holders) if _are_same(holders, state.holders()):
            yield state


def pass_time(state: State, now: float) -> Iterator[State]:
    """Yields the states in which one lease or one wait has ended."""
    for hold in state.holds:
        if hold.may_end_at <= now:
            yield state._replace(holds=state.holds - {hold})
    for session in state.sessions:
        if session.may_end_at <= now:
            yield from _end_session(state, session)
    waiters = state.waiters()
    for place, (call, lock) in enumerate(zip(state.queue, waiters, strict=True)):
        dequeued = state._replace(queue=state.queue[:place] + state.queue[place + 1 :])
        if not _is_blocked(state, lock, ahead=waiters[:place]):
            yield from _grant(dequeued, call, lock)
        elif lock.outcome == "TIMED_OUT" and _after(call, lock.wait_s) <= now:
            yield dequeued
        if lock.outcome in GIVEN_UP:
            yield dequeued


def may_respond(state: State, call: Call) -> bool:
    """Returns whether a call that has taken its step may return. Only GRANTED leaves a hold behind."""
    if not isinstance(lock := call.operation, Lock):
        return True
    is_holding = any(hold.owner == lock.owner for hold in state.holds)
    return call not in state.queue and (lock.outcome == "GRANTED" or not is_holding)


def _request(state: State, call: Call, lock: Lock) -> Iterator[State]:
    """Grants, queues or refuses a request that has just arrived."""
    if lock.outcome in GIVEN_UP:  # It may never have arrived.
        yield state
    if lock.session and not state.session(lock.session):
        if lock.outcome == "SESSION_ENDED":
            yield state
    elif not _is_blocked(state, lock, ahead=state.waiters()):
        yield from _grant(state, call, lock)
    elif lock.wait_s:
        yield state._replace(queue=(*state.queue, call))
    elif lock.outcome == "HELD_BY_OTHER":
        yield state


def _is_blocked(state: State, lock: Lock, ahead: list[Lock]) -> bool:
    """Returns whether a request conflicts with a hold, or with a waiter that arrived earlier."""
    rivals = [each for hold in state.holds for each in hold.modes]
    rivals += [each for waiter in ahead for each in waiter.modes.items()]
    return any(name in lock.modes and "EXCLUSIVE" in (mode, lock.modes[name]) for name, mode in rivals)


def _grant(state: State, call: Call, lock: Lock) -> Iterator[State]:
    if lock.outcome in GIVEN_UP:
        may_end_at = call.sent
    elif lock.outcome in GRANTED and lock.token > state.last_token:
        may_end_at = _after(call, lock.waited_s + (lock.ttl_s or math.inf))
    else:
        return
    hold = Hold(lock.owner, lock.token, tuple(lock.modes.items()), lock.session, may_end_at)
    yield state._replace(holds=state.holds | {hold}, last_token=lock.token or state.last_token)


def _end_session(state: State, session: Session) -> Iterator[State]:
    """Ends a session together with its holds and its waiters."""
    ended = [lock for lock in state.waiters() if lock.session == session.id]
    if all(lock.outcome in ("SESSION_ENDED", *GIVEN_UP) for lock in ended):
        yield state._replace(
            holds=frozenset(hold for hold in state.holds if hold.session != session.id),
            queue=tuple(call for call in state.queue if call.operation not in ended),
            sessions=state.sessions - {session},
        )


def _after(call: Call, seconds: float) -> float:
    """Returns the earliest time at which the cluster's clock can have advanced this far since a call was sent."""
    return call.sent + seconds / CLOCK_DRIFT


def _are_same(reported: list[Holder], expected: list[Holder]) -> bool:
    given_up = {holder.owner for holder in expected if not holder.token}
    return sorted(holder._replace(token=0) if holder.owner in given_up else holder for holder in reported) == expected
