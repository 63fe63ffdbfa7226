"""Checks quotas against a simpler count. Only requests that were already waiting may exceed a quota."""

from lockd.machine.commands import Key, QuotaLimit, QuotaResource, Want
from lockd.machine.outcomes import Applied, EventKind, Granted, Queued
from lockd.machine.state import State
from lockd.machine.tables import QuotaKey


class Quotas:
    """Checks the state after every entry, and remembers the usage before that entry."""

    def __init__(self) -> None:
        self._bounds: dict[QuotaKey, tuple[QuotaLimit, ...]] = {}
        self._held: dict[QuotaKey, int] = {}
        self._waited: set[Key] = set()

    def problem(self, applied: Applied, state: State) -> str:
        """Returns a description of what is wrong, or an empty string."""
        bounds_before, held_before, waited = self._bounds, self._held, self._waited
        self._bounds = {key: quota.bounds for key, quota in state.quotas.items()}
        self._held = {key: _held(state, key) for key in state.quotas}
        self._waited = set(state.waiters) if state.quotas else set()
        for key, bounds in self._bounds.items():
            told = {used.counts: used.used for used in state.quota_usage(key)}
            if told.get(QuotaResource.HOLDS, self._held[key]) != self._held[key]:
                return f"{key} counts {told[QuotaResource.HOLDS]} holds, and there are {self._held[key]}"
            if bounds_before.get(key) == bounds and (most := dict(bounds).get(QuotaResource.HOLDS)) is not None:
                in_turn = _granted_in_turn(applied, waited, key)
                if self._held[key] - in_turn > max(most, held_before[key]):
                    return f"{key} bounds holds to {most}; {held_before[key]} became {self._held[key]}"
        return ""


def _held(state: State, key: QuotaKey) -> int:
    return sum(_matching(hold.wants, key) for hold in state.holds.values())


def _matching(wants: tuple[Want, ...], key: QuotaKey) -> int:
    return len([name for name, _ in wants if name.startswith(key.prefix)])


def _granted_in_turn(applied: Applied, waited: set[Key], key: QuotaKey) -> int:
    """Returns the locks that were granted to waiting requests, which may exceed the limit."""
    waited = waited | {answer.key for answer in applied.answers if answer.key and isinstance(answer.outcome, Queued)}
    grants = {event.token: event.wants for event in applied.events if event.kind is EventKind.GRANTED}
    told = [(answer.key, answer.outcome) for answer in applied.answers]
    tokens = {outcome.token for key, outcome in told if isinstance(outcome, Granted) and key in waited}
    return sum(_matching(wants, key) for token, wants in grants.items() if token in tokens)
