"""Sets, lists and enforces quotas. The commands have already been authorized by lockd.access.

A request is checked once, when it arrives. A waiter therefore never loses its queue position to a quota, and a quota
never blocks a queue. In return, granting waiters that were accepted earlier can take the number of holds above its
limit.
"""

from collections import Counter

from msgspec.structs import replace

from lockd.machine.commands import Acquire, ListQuotas, Mode, QuotaResource, Request, SetQuota, Want
from lockd.machine.constants import QUOTAS_MAX
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.jobs import has_run
from lockd.machine.outcomes import Outcome, OverQuota, Quotas, QuotaSet, QuotaUsage, Refusal
from lockd.machine.state import State
from lockd.machine.tables import Hold, Quota, QuotaKey
from lockd.machine.transaction import Transaction
from lockd.machine.versions import SCHEDULES

QUOTA_MAX = 2**32 - 1


def validate(command: SetQuota) -> str:
    """Returns the reason why a SetQuota must not enter the log, or an empty string if it is valid."""
    counted = [limit.counts for limit in command.bounds]
    if bool(command.prefix) == bool(command.identity):
        return "prefix, identity: exactly one must be set"
    if len(set(counted)) < len(counted):
        return "bounds: a resource is listed twice"
    if command.prefix and QuotaResource.SESSIONS in counted:
        return "bounds: sessions cannot be limited by prefix"
    if any(not 0 <= limit.most <= QUOTA_MAX for limit in command.bounds):
        return f"bounds: a limit must be 0 to {QUOTA_MAX}"
    return ""


def set_quota(txn: Transaction, command: SetQuota) -> Outcome:
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    state, key = txn.state, QuotaKey(command.prefix, command.identity)
    present = state.quotas.get(key)
    if command.bounds:
        if present is None and len(state.quotas) >= QUOTAS_MAX:
            return Refusal.TOO_MANY_QUOTAS
        bounds = {limit.counts: limit for limit in (*(present.bounds if present else ()), *command.bounds)}
        ordered = sorted(bounds.values(), key=lambda limit: limit.counts.value)
        state.put_quota(Quota(command.prefix, command.identity, tuple(ordered)))
    elif present is not None:
        state.drop_quota(key)
    done = QuotaSet(present is not None, state.quota_usage(key))
    return record_outcome(txn, command.request, done, names=tuple(key))


def list_quotas(state: State, _command: ListQuotas) -> Quotas:
    return Quotas(tuple([used for key in sorted(state.quotas) for used in state.quota_usage(key)]))


def check_quotas(
    txn: Transaction, request: Request, counts: QuotaResource, wants: tuple[Want, ...] = ()
) -> Outcome | None:
    """Returns OverQuota if the request would exceed a quota on the resource `counts`, and otherwise None.

    `wants` lists the locks that the request would hold or wait for, and is empty for a new session. A refusal is
    recorded, because a duplicate of the request may still be in flight.
    """
    state, caller = txn.state, request.key.caller
    needed = Counter(state.quota_counters.applicable(caller, wants) if wants else [QuotaKey("", caller)])
    return _check(txn, request, counts, needed)


def check_replacement(txn: Transaction, request: Request, old: Hold, wants: tuple[Want, ...]) -> Outcome | None:
    """Returns OverQuota if replacing a hold would add more to a quota on holds than it has room for."""
    applicable = txn.state.quota_counters.applicable
    added = Counter(applicable(request.key.caller, wants)) - Counter(applicable(old.key.caller, old.wants))
    return _check(txn, request, QuotaResource.HOLDS, added)


def check_run(txn: Transaction, command: Acquire) -> Outcome | None:
    """Returns OverQuota if a request has a new key, and a quota has no room for its record or its scheduled job.

    Jobs outlive their records, so the same limit applies to them separately. Only its own records count against a job
    that has run, so that other keys cannot stop it.
    """
    state, request, name, once = txn.state, command.request, command.wants[0].name, command.once
    if once is None or (name, once.key) in state.runs:
        return None
    adds_job = command.is_periodic and not has_run(state, name)
    is_established = command.is_periodic and not adds_job and state.scalars.version >= SCHEDULES
    for key in state.quota_counters.applicable(request.key.caller, command.wants):
        for usage in state.quota_usage(key):
            used = max(usage.used, state.quota_counters[key].jobs if adds_job else 0)
            if usage.counts is QuotaResource.RUNS and used >= usage.most:
                if is_established and state.run_index.count_named(name) < usage.most:
                    continue
                return _refuse(txn, request, replace(usage, used=used))
    return None


def full_quota_for_job(state: State, caller: str, name: str) -> QuotaUsage | None:
    """Returns the quota that has no room for another job that has not run, if there is one."""
    for key in state.quota_counters.applicable(caller, [Want(name, Mode.EXCLUSIVE)]):
        used = state.quota_counters[key].jobs + state.quota_counters[key].declared
        for usage in state.quota_usage(key):
            if usage.counts is QuotaResource.RUNS and used >= usage.most:
                return replace(usage, used=used)
    return None


def _check(txn: Transaction, request: Request, counts: QuotaResource, needed: Counter[QuotaKey]) -> Outcome | None:
    for key, more in needed.items():
        for usage in txn.state.quota_usage(key):
            if usage.counts is counts and usage.used + more > usage.most:
                return _refuse(txn, request, usage)
    return None


def _refuse(txn: Transaction, request: Request, usage: QuotaUsage) -> Outcome:
    names = (usage.prefix, usage.identity, usage.counts.name)
    return record_outcome(txn, request, OverQuota(usage), names=names)
