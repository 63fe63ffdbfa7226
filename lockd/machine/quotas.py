"""Quotas: set and listed, and what becomes of a request beyond one. Who may set them is decided before.

A request is looked at once, when it arrives. So a waiter never loses its turn to a quota, and no queue waits for one.
In return holds may go beyond their bound, by the waiters that were let in before.
"""

from collections import Counter

from lockd.machine.commands import Counted, ListQuotas, Request, SetQuota, Want
from lockd.machine.constants import QUOTAS_MAX
from lockd.machine.dedup import keep, known, repeated_once
from lockd.machine.outcomes import Outcome, OverQuota, Quotas, QuotaSet, Refusal
from lockd.machine.state import State
from lockd.machine.tables import Quota, QuotaKey
from lockd.machine.transaction import Turn

QUOTA_MAX = 2**32 - 1


def validate(ask: SetQuota) -> str:
    counted = [bound.counts for bound in ask.bounds]
    if bool(ask.prefix) == bool(ask.identity):
        return "prefix, identity: one of them"
    if len(set(counted)) < len(counted):
        return "bounds: each thing once"
    if ask.prefix and Counted.SESSIONS in counted:
        return "bounds: a prefix has no sessions"
    if any(not 0 <= bound.most <= QUOTA_MAX for bound in ask.bounds):
        return f"bounds: 0 to {QUOTA_MAX}"
    return ""


def set_quota(turn: Turn, ask: SetQuota) -> None:
    turn.answer(ask.call, _set(turn, ask))


def _set(turn: Turn, ask: SetQuota) -> Outcome:
    before = known(turn, ask.request)
    if before is not None:
        return repeated_once(turn, before)
    state, key = turn.state, QuotaKey(ask.prefix, ask.identity)
    present = state.quotas.get(key)
    if ask.bounds:
        if present is None and len(state.quotas) >= QUOTAS_MAX:
            return Refusal.TOO_MANY_QUOTAS
        bounds = {bound.counts: bound for bound in (*(present.bounds if present else ()), *ask.bounds)}
        ordered = sorted(bounds.values(), key=lambda bound: bound.counts.value)
        state.put_quota(Quota(ask.prefix, ask.identity, tuple(ordered)))
    elif present is not None:
        state.drop_quota(key)
    done = QuotaSet(present is not None, state.quota_usage(key))
    return keep(turn, ask.request, done, count=int(done.was_there), names=tuple(key))


def list_quotas(state: State, _ask: ListQuotas) -> Quotas:
    return Quotas(tuple([used for key in sorted(state.quotas) for used in state.quota_usage(key)]))


def refused(turn: Turn, request: Request, counts: Counted, wants: tuple[Want, ...] = ()) -> Outcome | None:
    """The answer to a request for which a quota has no room; None: all have. It is put on record, since another copy of
    the request may be on its way. wants: what a hold, or a wait, would take.
    """
    state, caller = turn.state, request.key.caller
    needed = Counter(state.tallies.counting(caller, wants) if wants else [QuotaKey("", caller)])
    for key, more in needed.items():
        for usage in state.quota_usage(key):
            if usage.counts is counts and usage.used + more > usage.most:
                names = (usage.prefix, usage.identity, counts.name)
                return keep(turn, request, OverQuota(usage), token=usage.used, count=usage.most, names=names)
    return None
