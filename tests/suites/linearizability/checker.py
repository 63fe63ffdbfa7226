"""Checks that a history is linearizable: each call takes effect at one moment between its request and its response.

The checker goes through the responses in order of time. It keeps every state that the model can be in, and drops those
that contradict a response. Calls take effect as late as possible, just before some response. That rules out no valid
order, because the passing of time only allows more leases to end.
"""

from collections.abc import Sequence
from typing import NamedTuple

from tests.suites.linearizability import model
from tests.suites.linearizability.history import Call, Lock, Unlock

EARLIER_CHANGES_SHOWN = 5


class NotLinearizable(AssertionError):
    """No order of the calls explains their responses."""


class Candidate(NamedTuple):
    """A possible state, with the unanswered calls that have already taken effect in it."""

    state: model.State
    applied: frozenset[Call]


def check(history: Sequence[Call]) -> None:
    """Raises NotLinearizable at the first response that the model cannot explain."""
    unsent = sorted(history, key=lambda call: call.sent, reverse=True)
    pending: set[Call] = set()
    candidates = {Candidate(model.State(), frozenset())}
    for call in sorted(history, key=lambda call: call.answered):
        while unsent and unsent[-1].sent <= call.answered:
            pending.add(unsent.pop())
        survivors = _advance(candidates, pending, call)
        if not survivors:
            raise NotLinearizable(_explain(history, call, {candidate.state for candidate in candidates}))
        candidates = survivors
        pending.remove(call)


def _advance(candidates: set[Candidate], pending: set[Call], call: Call) -> set[Candidate]:
    """Tries pending calls and expiries in every order until `call` can return, and returns the resulting candidates."""
    survivors = set()
    seen = set(candidates)
    stack = list(candidates)
    while stack:
        state, applied = stack.pop()
        if call in applied and model.may_respond(state, call):
            survivors.add(Candidate(state, applied - {call}))
            continue
        successors = {Candidate(after, applied) for after in model.expire(state, call.answered)}
        for other in pending - applied:
            successors.update(Candidate(after, applied | {other}) for after in model.apply(state, other))
        stack.extend(successors - seen)
        seen.update(successors)
    return survivors


def _explain(history: Sequence[Call], failed: Call, states: set[model.State]) -> str:
    """Lists a call with those that overlap it, the last changes before it, and the grants of the current holds."""
    calls = sorted(history, key=lambda call: call.sent)
    owners = {hold.owner for state in states for hold in state.holds}
    overlapping = [call for call in calls if call.sent <= failed.answered and failed.sent <= call.answered]
    changes = [call for call in calls if call.answered < failed.sent and _is_change(call)]
    grants = [call for call in changes if isinstance(call.operation, Lock) and call.operation.owner in owners]
    shown = {*overlapping, *changes[-EARLIER_CHANGES_SHOWN:], *grants}
    lines = ["These calls cannot be ordered. The first response that no order explains is marked with >."]
    lines += [f"{'>' if call is failed else ' '}{call}" for call in calls if call in shown]
    lines.append("Before that response, the holders were one of:")
    lines += sorted({f"  [{', '.join(map(str, state.holders()))}]" for state in states})
    return "\n".join(lines)


def _is_change(call: Call) -> bool:
    return isinstance(call.operation, Lock | Unlock) and call.operation.outcome not in ("HELD_BY_OTHER", "NOT_HELD")
