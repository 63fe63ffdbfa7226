"""Supplies the structured fields that nodes and services of 0.20 do not send, from the fixed phrases of their messages.

No other module may decide anything by a node's words. Delete this one once those nodes are no longer supported.
"""

import re

from lockd_client.proto import lockd_pb2

_OUT_OF_RANGE = re.compile(
    r"(?P<field>(?:ttl|wait|lock_delay)_ms) is (?P<given>\d+); "
    r"(?:the limit is|it must be (?:0 \(no expiry\) or )?(?P<least>\d+) to) (?P<most>\d+)"
)
_FIELD = re.compile(r"[\w.\[\]]+(?= )")
_EXTRA_NODE = re.compile(r"cluster\.yml names node (\d+),")
_VERDICTS = {"Repair node": "rejected", "the nodes cannot decide which state is right": "undecided"}


def detail_of(reason: str, message: str) -> lockd_pb2.ErrorDetail:
    """Returns the detail of an error that has none."""
    if reason == "LIMIT_REACHED":
        return lockd_pb2.ErrorDetail(limit=message.partition(":")[0])
    if reason == "INVALID_ARGUMENT" and (found := _OUT_OF_RANGE.match(message)):
        given, least, most = (int(found[part] or 0) for part in ("given", "least", "most"))
        return lockd_pb2.ErrorDetail(field=found["field"], given=given, least=least, most=most)
    if reason == "INVALID_ARGUMENT" and (found := _FIELD.match(message)):
        return lockd_pb2.ErrorDetail(field=found[0])
    return lockd_pb2.ErrorDetail()


def verdict_of(problem: lockd_pb2.Problem) -> str:
    """Returns the verdict of a problem that has none."""
    if problem.kind != "diverged":
        return ""
    return next((verdict for phrase, verdict in _VERDICTS.items() if phrase in problem.message), "outvoted")


def extra_node_of(status: lockd_pb2.StatusResponse) -> int:
    """Returns the `extra_node_id` of a status that has none."""
    found = _EXTRA_NODE.match(status.members_complaint)
    return int(found[1]) if found else 0


def handover_state(message: str) -> str:
    """Returns the state of a listed handover that has none, by the rule of Ensembl's own client."""
    if "failed" in message or "problems" in message:
        return "FAILED"
    return "SUCCEEDED" if "successful" in message else "RUNNING"
