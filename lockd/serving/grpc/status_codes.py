"""Maps lockd's error reasons to gRPC status codes, and names the metadata keys that lockd uses."""

import grpc

from lockd.serving.errors import Reason

CODES = {
    Reason.INVALID_ARGUMENT: grpc.StatusCode.INVALID_ARGUMENT,
    Reason.ID_REUSED: grpc.StatusCode.INVALID_ARGUMENT,
    Reason.TOO_OLD: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.ANSWERED: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.CANCELLED: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.NO_LEASE: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.IN_SESSION: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.SESSION_ENDED: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.WITHDRAWN: grpc.StatusCode.ABORTED,
    Reason.SUPERSEDED: grpc.StatusCode.ABORTED,
    Reason.COMPACTED: grpc.StatusCode.OUT_OF_RANGE,
    Reason.NO_LEADER: grpc.StatusCode.UNAVAILABLE,
    Reason.NO_ANSWER: grpc.StatusCode.UNAVAILABLE,
    Reason.OUTCOME_UNKNOWN: grpc.StatusCode.UNKNOWN,
    Reason.DEADLINE_REACHED: grpc.StatusCode.DEADLINE_EXCEEDED,
    Reason.LIMIT_REACHED: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Reason.NODE_FULL: grpc.StatusCode.UNAVAILABLE,
    Reason.QUOTA_REACHED: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Reason.OLDER_NODES: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.STOPPING: grpc.StatusCode.UNAVAILABLE,
    Reason.WAITS_ELSEWHERE: grpc.StatusCode.UNAVAILABLE,
    Reason.SECRET_IN_USE: grpc.StatusCode.ALREADY_EXISTS,
    Reason.UNAUTHENTICATED: grpc.StatusCode.UNAUTHENTICATED,
    Reason.PERMISSION_DENIED: grpc.StatusCode.PERMISSION_DENIED,
    Reason.RECONNECT: grpc.StatusCode.UNAVAILABLE,
    Reason.CLUSTER_MISMATCH: grpc.StatusCode.UNAVAILABLE,
    Reason.UNKNOWN_SERVICE: grpc.StatusCode.NOT_FOUND,
    Reason.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    Reason.BUSY: grpc.StatusCode.FAILED_PRECONDITION,
    Reason.OUTAGE: grpc.StatusCode.UNAVAILABLE,
    Reason.INTERNAL: grpc.StatusCode.INTERNAL,
}

REASON_TRAILER = "lockd-reason"
"""This trailer carries the name of the error's reason in ASCII. lockd's own client reads it."""

CLUSTER_HEADER = "lockd-cluster-id"
"""This optional request header carries the ID of the cluster that the call is meant for."""

LEADER_TRAILER = "lockd-leader"
"""This trailer carries the client address of the leader, as far as this node knows it."""


def number(code: grpc.StatusCode) -> int:
    """Returns the numeric value of a gRPC status code."""
    return int(code.value[0])
