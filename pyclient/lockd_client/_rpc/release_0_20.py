"""Supplies the structured fields that nodes of release 0.20 do not send, from the fixed phrases of their messages.

No other module may decide anything by a node's words. Delete this one once those nodes are no longer supported.
"""

import re

from lockd_client.proto import lockd_pb2

_OUT_OF_RANGE = re.compile(
    r"(?P<field>(?:ttl|wait|lock_delay)_ms) is (?P<given>\d+); "
    r"(?:the limit is|it must be (?:0 \(no expiry\) or )?(?P<least>\d+) to) (?P<most>\d+)"
)
_VERDICTS = {"Repair node": "rejected", "the nodes cannot decide which state is right": "undecided"}


def detail_of(reason: str, message: str) -> lockd_pb2.ErrorDetail:
    """Returns the detail of an error that has none."""
    if reason == "LIMIT_REACHED":
        return lockd_pb2.ErrorDetail(limit=message.partition(":")[0])
    if reason == "INVALID_ARGUMENT" and (found := _OUT_OF_RANGE.match(message)):
        given, least, most = (int(found[part] or 0) for part in ("given", "least", "most"))
        return lockd_pb2.ErrorDetail(field=found["field"], given=given, least=least, most=most)
    return lockd_pb2.ErrorDetail()


def verdict_of(problem: lockd_pb2.Problem) -> str:
    """Returns the verdict of a problem that has none."""
    if problem.kind != "diverged":
        return ""
    return next((verdict for phrase, verdict in _VERDICTS.items() if phrase in problem.message), "outvoted")
