"""What those are told for whom a quota leaves no room."""

import shlex

from lockd.access.errors import Reason, Refused
from lockd.machine.commands import Counted
from lockd.machine.outcomes import Used

_WHAT = {
    Counted.HOLDS: ("locks are held", "release some"),
    Counted.WAITERS: ("places in queues are taken", "wait for fewer locks at once"),
    Counted.SESSIONS: ("sessions are open", "close some"),
}
"""What is counted, and what a caller can do about it."""


def over_quota(bound: Used) -> Refused:
    """The answer to a request beyond this bound."""
    if bound.prefix:
        whose, option = f"the prefix {bound.prefix!r}", f"--prefix {shlex.quote(bound.prefix)}"
    else:
        whose, option = f"the identity {bound.identity}", f"--identity {bound.identity}"
    are_taken, help_yourself = _WHAT[bound.counts]
    state, too_few = "is used up", ""
    if bound.used < bound.most:
        state, too_few = "has too little room", ", and this request takes more than are left"
    return Refused(
        Reason.QUOTA_REACHED,
        f"the quota of {whose} {state}: {bound.used} of {bound.most} {are_taken}{too_few}. To go on, {help_yourself}, "
        f"or have an admin raise it: lockd quota set {option} --{bound.counts.name.lower()} N",
    )
