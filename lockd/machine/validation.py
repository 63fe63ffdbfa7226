"""Provides the checks that keep a command out of the log if applying or storing it would fail.

The node that receives a call applies stricter limits (lockd/access/rules.py) and reports them to the caller. The checks
here are the leader's defence against what other members propose. Every node applies every entry, and replays it after a
restart, so one command that made `apply` raise would crash the whole cluster permanently.

Each check returns a description of the problem, or an empty string. apply.validation_error() runs them.
"""

from lockd.machine import commands as c

DURATION_MAX_MS = 2**53
"""The longest valid TTL or wait. Adding it to any clock value still fits in 64 bits."""

SEQUENCE_MAX = 2**63 - 1
"""The highest sequence number that a client may use in a request ID or an acknowledgement."""

_CLIENT_ID_BYTES = 1 + 16 + 8


def check_ttl(ttl_ms: int) -> str:
    return f"ttl_ms: {ttl_ms} is above {DURATION_MAX_MS}" if ttl_ms > DURATION_MAX_MS else ""


def check_request(request: c.Request) -> str:
    answered = request.answered
    if answered is None:
        return check_key(request.key)
    if not request.key.client:
        return "answered: requires a client ID and sequence number"
    least = answered.below
    for first, last in answered.ranges:
        if not least <= first <= last:
            return "answered: ranges must ascend"
        least = last + 1
    return "answered: sequence number too large" if least > SEQUENCE_MAX + 1 else check_key(request.key)


def check_key(key: c.Key) -> str:
    if key.id[:1] == c.CLIENT_ID:
        if len(key.id) != _CLIENT_ID_BYTES or key.sequence > SEQUENCE_MAX:
            return "key: invalid client ID or sequence number"
    elif key.id[:1] != c.FREE_ID or len(key.id) == 1:
        return "key: unknown form of request ID"
    return ""
