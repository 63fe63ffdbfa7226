"""Specifies Lock, Unlock, IsLocked and List as a single server would run them, one at a time.

The model follows docs/guarantees.md and shares no code with lockd. A lease may end late, but never early.
"""

import math
from collections.abc import Iterator
from typing import NamedTuple

from tests.suites.linearizability.history import Call, Holder, IsLocked, List, Lock, Unlock

CLOCK_DRIFT = 1.01


class Hold(NamedTuple):
    owner: str
    token: int
    """The fencing token, or 0 for a withdrawn request, whose response does not include it."""
    modes: tuple[tuple[str, str], ...]
    may_end_at: float


class State(NamedTuple):
    holds: frozenset[Hold] = frozenset()
    last_token: int = 0

    def holders(self) -> list[Holder]:
        return sorted(Holder(name, mode, hold.owner, hold.token) for hold in self.holds for name, mode in hold.modes)

    def without(self, hold: Hold) -> "State":
        return State(self.holds - {hold}, self.last_token)


def apply(state: State, call: Call) -> Iterator[State]:
    """Yields the states that a call can lead to. There are none if its response is impossible in this state."""
    match call.operation:
        case Lock(outcome="HELD_BY_OTHER") as lock if _is_blocked(state, lock):
            yield state
        case Lock(outcome="GRANTED" | "LOST") as lock if not _is_blocked(state, lock) and lock.token > state.last_token:
            yield _grant(state, lock, may_end_at=call.sent + (lock.ttl_s or math.inf) / CLOCK_DRIFT)
        case Lock(outcome="WITHDRAWN") as lock:
            yield state
            if not _is_blocked(state, lock):  # It may have held its locks for a moment.
                yield _grant(state, lock, may_end_at=call.sent)
        case Unlock(token, "RELEASED"):
            yield from (state.without(hold) for hold in state.holds if hold.token == token)
        case Unlock(token, "NOT_HELD") if all(hold.token != token for hold in state.holds):
            yield state
        case IsLocked(name, is_locked, holders) if is_locked == bool(holders):
            if _are_same(holders, [holder for holder in state.holders() if holder.name == name]):
                yield state
        case List(holders) if _are_same(holders, state.holders()):
            yield state


def expire(state: State, now: float) -> list[State]:
    """Returns the states in which one hold has ended without an Unlock."""
    return [state.without(hold) for hold in state.holds if hold.may_end_at <= now]


def may_respond(state: State, call: Call) -> bool:
    """Returns whether a call that has taken effect may return. LOST and WITHDRAWN say that its hold has ended."""
    if isinstance(call.operation, Lock) and call.operation.outcome in ("LOST", "WITHDRAWN"):
        return call.operation.owner not in {hold.owner for hold in state.holds}
    return True


def _is_blocked(state: State, lock: Lock) -> bool:
    rivals = [holder for holder in state.holders() if holder.name in lock.modes]
    return any("EXCLUSIVE" in (rival.mode, lock.modes[rival.name]) for rival in rivals)


def _grant(state: State, lock: Lock, may_end_at: float) -> State:
    hold = Hold(lock.owner, lock.token, tuple(lock.modes.items()), may_end_at)
    return State(state.holds | {hold}, lock.token or state.last_token)


def _are_same(reported: list[Holder], expected: list[Holder]) -> bool:
    withdrawn = {holder.owner for holder in expected if not holder.token}
    return sorted(holder._replace(token=0) if holder.owner in withdrawn else holder for holder in reported) == expected
