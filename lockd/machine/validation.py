"""What every command must keep to so that `apply` can answer it with values that a store can hold.

Admission, at the node that took the call, has narrower bounds and says them to the caller. This is the leader's own
look at what other members propose: what entered the log is applied by every node, again after every restart, so one
command that made `apply` raise would end them all for good.
"""

from lockd.machine import commands as c

DURATION_MAX_MS = 2**53
"""Of a ttl or a wait. Added to any clock it stays below what 64 bits hold."""

SEQUENCE_MAX = 2**63 - 1
"""Of a client's requests, and of what it says is answered."""

_CLIENT_ID_BYTES = 1 + 16 + 8


def check_ttl(ttl_ms: int) -> str:
    return f"ttl_ms: {ttl_ms} is above {DURATION_MAX_MS}" if ttl_ms > DURATION_MAX_MS else ""


def check_request(request: c.Request) -> str:
    answered = request.answered
    if answered is None:
        return check_key(request.key)
    if not request.key.client:
        return "answered: only with a client's sequence"
    least = answered.below
    for first, last in answered.ranges:
        if not least <= first <= last:
            return "answered: ranges ascend"
        least = last + 1
    return "answered: beyond any sequence" if least > SEQUENCE_MAX + 1 else check_key(request.key)


def check_key(key: c.Key) -> str:
    if key.id[:1] == c.CLIENT_ID:
        if len(key.id) != _CLIENT_ID_BYTES or key.sequence > SEQUENCE_MAX:
            return "key: no client and sequence"
    elif key.id[:1] != c.FREE_ID or len(key.id) == 1:
        return "key: of no known form"
    return ""


def unsound(command: c.Command) -> str:
    """Deprecated: use apply.validation_error()."""
    from lockd.machine.apply import validation_error

    return validation_error(command)
