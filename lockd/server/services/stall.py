"""Says how stale a node is, and decides when it has stalled, so that its clients should turn to another node."""

from lockd.raft.api import ReplicaApi
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb

STALLED_S = 2.0
"""A node has stalled when a write is overdue by this much, or when it has been without a leader for this long."""


def staleness_of(replica: ReplicaApi) -> pb.Staleness:
    return pb.Staleness(applied_index=replica.log.applied, news_age_ms=replica.news_age_ms)


def stall_of(replica: ReplicaApi) -> Refused | None:
    """Returns an error if this node cannot commit or may be missing entries, and otherwise None."""
    if not replica.others:
        return None
    if replica.write_overdue_s > STALLED_S:
        return Refused(Reason.NO_ANSWER, "a disk write on this node has stalled; watch on another node")
    if not replica.reaches_leader and replica.news_age_ms > 1000 * STALLED_S:
        return Refused(Reason.NO_LEADER, "this node cannot reach a leader; watch on another node")
    if replica.is_unheard:
        return Refused(Reason.NO_LEADER, "this node's messages do not reach the leader; watch on another node")
    return None
