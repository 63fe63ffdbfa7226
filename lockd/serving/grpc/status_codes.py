"""Maps lockd's error reasons to gRPC status codes, and names the metadata keys that lockd uses."""

import grpc

from lockd.serving.errors import STATUSES

CODES = {reason: grpc.StatusCode[name] for reason, (name, _) in STATUSES.items()}

REASON_TRAILER = "lockd-reason"
"""The trailer with the name of the error's reason in ASCII. lockd's own client reads it."""

DETAIL_TRAILER = "lockd-detail-bin"
"""The trailer with the error's ErrorDetail, if it has one."""

CLUSTER_HEADER = "lockd-cluster-id"
"""An optional request header with the ID of the cluster that the call is meant for."""

LEADER_TRAILER = "lockd-leader"
"""The trailer with the client address of the leader, as far as this node knows it."""


def number(code: grpc.StatusCode) -> int:
    """Returns the numeric value of a gRPC status code."""
    return int(code.value[0])
