"""Checks that a history is linearizable: each call takes effect between its request and its response.

The checker goes through the responses in order of time. It keeps every state that the model can be in, and drops those
that contradict a response. Steps are taken as late as possible, just before some response. That rules out no valid
order, because the passing of time only allows more leases and waits to end.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.suites.linearizability import model
from tests.suites.linearizability.history import Call, Get, IsLocked, List, Lock, Renew, Violation

EARLIER_CHANGES_SHOWN = 5
STATES_SHOWN = 10

CANDIDATES_MAX = 300_000
"""The search for one response keeps at most this many candidates, which limits its memory."""
STEPS_PER_CALL = 1_000
"""The whole search visits CANDIDATES_MAX candidates, and this many more for each call, which limits its time."""


class NotLinearizable(Violation):
    """No order of the calls explains their responses."""


class Undecided(AssertionError):
    """The search has reached its limit, so the history is not known to be linearizable."""


class Candidate(NamedTuple):
    """A possible state, with the unanswered calls that have already taken their step in it."""

    state: model.State
    applied: frozenset[Call]


def check(history: Sequence[Call]) -> int:
    """Raises NotLinearizable at the first response that the model cannot explain, or Undecided.

    Returns the largest number of candidates that one response needed.
    """
    unsent = sorted(history, key=lambda call: call.sent, reverse=True)
    pending: set[Call] = set()
    candidates = {Candidate(model.State(), frozenset())}
    steps_left = CANDIDATES_MAX + STEPS_PER_CALL * len(history)
    widest = 0
    for call in sorted(history, key=lambda call: call.answered):
        while unsent and unsent[-1].sent <= call.answered:
            pending.add(unsent.pop())
        survivors, steps = _advance(candidates, pending, call, limit=min(CANDIDATES_MAX, steps_left))
        if not survivors:
            raise NotLinearizable(_explain(history, call, {candidate.state for candidate in candidates}))
        candidates = survivors
        steps_left -= steps
        widest = max(widest, steps)
        pending.remove(call)
    return widest


def _advance(candidates: set[Candidate], pending: set[Call], call: Call, limit: int) -> tuple[set[Candidate], int]:
    """Tries the possible steps in every order until `call` can return.

    Returns the resulting candidates, and the number of those that it has visited.
    """
    reads = {other for other in pending if not _is_change(other)}
    survivors = set()
    seen = set(candidates)
    stack = list(candidates)
    while stack:
        if len(seen) > limit:
            raise Undecided(f"undecided: {len(pending)} concurrent calls have too many orders, at\n{call}")
        state, applied = candidate = stack.pop()
        if call in applied and model.may_respond(state, call):
            survivors.add(Candidate(state, applied - {call}))
            continue
        successors = set(_successors(candidate, pending, reads, now=call.answered))
        stack.extend(successors - seen)
        seen.update(successors)
    return survivors, len(seen)


def _successors(candidate: Candidate, pending: set[Call], reads: set[Call], now: float) -> Iterator[Candidate]:
    """Yields the candidates after one more step. It rules out no order to take a read as soon as it fits."""
    state, applied = candidate
    if fitting := {read for read in reads - applied if state in model.apply(state, read)}:
        yield Candidate(state, applied | fitting)
        return
    for after in model.pass_time(state, now):
        yield Candidate(after, applied)
    for change in pending - reads - applied:
        for after in model.apply(state, change):
            yield Candidate(after, applied | {change})


def _is_change(call: Call) -> bool:
    is_refused = getattr(call.operation, "outcome", "") in ("HELD_BY_OTHER", "NOT_HELD")
    return not is_refused and not isinstance(call.operation, IsLocked | Get | List)


def _explain(history: Sequence[Call], failed: Call, states: set[model.State]) -> str:
    """Lists a call with those that overlap it, the last changes before it, and the origins of the current leases."""
    calls = sorted(history, key=lambda call: call.sent)
    overlapping = [call for call in calls if call.sent <= failed.answered and failed.sent <= call.answered]
    changes = [call for call in calls if call.answered < failed.sent and _is_change(call)]
    holds = {hold for state in states for hold in state.holds}
    owners = {hold.owner for hold in holds}
    grants = [call for call in changes if isinstance(call.operation, Lock) and call.operation.owner in owners]
    last_renewals = {call.operation.token: call for call in changes if isinstance(call.operation, Renew)}
    renewals = [last_renewals[hold.token] for hold in holds if hold.token in last_renewals]
    shown = {*overlapping, *changes[-EARLIER_CHANGES_SHOWN:], *grants, *renewals}
    lines = ["These calls cannot be ordered. The first response that no order explains is marked with >."]
    lines += [f"{'>' if call is failed else ' '}{call}" for call in calls if call in shown]
    lines.append("Before that response, the holders were one of:")
    lines += sorted(set(map(_describe, states)))[:STATES_SHOWN]
    return "\n".join(lines)


def _describe(state: model.State) -> str:
    queue = f", queue [{', '.join(lock.owner for lock in state.waiters())}]" if state.queue else ""
    return f"  [{', '.join(map(str, state.holders()))}]{queue}"
