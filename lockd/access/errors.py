"""Defines the errors that a call can end with. All front ends share this list of reasons."""

import shlex
from enum import Enum

from lockd.machine.commands import Counted
from lockd.machine.outcomes import Used


class Reason(Enum):
    """Lists the reasons why a call can fail. Clients receive the name, and each front end maps it to a status code."""

    INVALID_ARGUMENT = "a field is out of its bounds"
    ID_REUSED = "another request was made under this id"
    TOO_OLD = "the request's not_after_ms has passed and its id is not on record: it will not be done any more"
    ANSWERED = "the client has said that it has this request's answer; nothing was done"
    CANCELLED = "the request was cancelled by its id; nothing was done"
    NO_LEASE = "the hold has no lease to renew"
    IN_SESSION = "the hold lives as long as its session: keep the session alive"
    SESSION_ENDED = "the session has ended, with all that it held; open another"
    WITHDRAWN = "the wait ended with the call, or with the node, that asked for it; ask again with another request id"
    SUPERSEDED = "a later attempt of the same request has taken this call's place"
    COMPACTED = "this node no longer keeps the events since then: list the locks and watch from now on"
    NO_LEADER = "no leader could be reached; nothing was done"
    NO_ANSWER = "the read was not answered in time"
    OUTCOME_UNKNOWN = "it may or may not have been done; ask again with the same request id"
    LIMIT_REACHED = "a limit of this node is reached; nothing was done"
    QUOTA_REACHED = "a quota of the cluster leaves no room; nothing was done"
    OLDER_NODES = (
        "not every node of the cluster runs a lockd that knows this: upgrade all of them first; nothing was done"
    )
    STOPPING = "this node is stopping; nothing was done"
    WAITS_ELSEWHERE = "this node is stopping and the wait goes on: ask another one, with the same request id"
    SECRET_IN_USE = "another token has this secret; nothing was done"  # noqa: S105  # a message, not a password
    UNAUTHENTICATED = "the caller is not known"
    PERMISSION_DENIED = "the caller may not do this; nothing was done"
    RECONNECT = "this node's certificates have changed: connect again; nothing was done"
    CLUSTER_MISMATCH = "this node is not part of the cluster that the call is meant for; nothing was done"
    UNKNOWN_SERVICE = "this node has no service of that name"
    NOT_FOUND = "there is no such thing here"
    BUSY = "it is being worked on; nothing was done"
    OUTAGE = "something that this service needs does not answer; nothing was done"
    INTERNAL = "a fault of lockd"


FULL = (Reason.LIMIT_REACHED, Reason.QUOTA_REACHED)
"""Errors with these reasons are sent after a short pause, to slow down callers that retry immediately."""


class Refused(Exception):
    """The call ends with an error instead of an outcome."""

    def __init__(self, reason: Reason, message: str = "", *, limit: str = "") -> None:
        """Creates the error. `message` defaults to the reason's text, and `limit` names the limit that was reached, if
        any.
        """
        super().__init__(message or reason.value)
        self.reason, self.limit = reason, limit


_WHAT = {
    Counted.HOLDS: ("locks are held", "release some"),
    Counted.WAITERS: ("places in queues are taken", "wait for fewer locks at once"),
    Counted.SESSIONS: ("sessions are open", "close some"),
}
"""For each resource of a quota, this has the words that describe its usage and the advice for the caller."""


def over_quota(bound: Used) -> Refused:
    """Builds the error for a request that would exceed this limit of a quota."""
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
