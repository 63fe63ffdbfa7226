"""Explains to a caller which quota its request would exceed."""

import shlex

from lockd.machine.commands import QuotaResource
from lockd.machine.outcomes import QuotaUsage
from lockd.serving.errors import Reason, Refused

_QUOTA_WORDS = {
    QuotaResource.HOLDS: ("locks are held", "release some"),
    QuotaResource.WAITERS: ("queue positions are taken", "wait for fewer locks at once"),
    QuotaResource.SESSIONS: ("sessions are open", "close some"),
    QuotaResource.RUNS: ("run records or scheduled jobs are kept", "forget some"),
}
"""For each resource of a quota, this has the words that describe its usage and the advice for the caller."""


def over_quota(usage: QuotaUsage) -> Refused:
    """Builds the error for a request that would exceed this limit of a quota."""
    if usage.prefix:
        subject, option = f"the prefix {usage.prefix!r}", f"--prefix {shlex.quote(usage.prefix)}"
    else:
        subject, option = f"the identity {usage.identity}", f"--identity {usage.identity}"
    in_use, advice = _QUOTA_WORDS[usage.counts]
    state, too_few = "is used up", ""
    if usage.used < usage.most:
        state, too_few = "would be exceeded", ", and this request needs more than are left"
    return Refused(
        Reason.QUOTA_REACHED,
        f"the quota of {subject} {state}: {usage.used} of {usage.most} {in_use}{too_few}. To continue, "
        f"{advice}, or ask an admin to raise it: lockd quota set {option} "
        f"--{usage.counts.name.lower()} N",
    )
