"""Implements ClusterService.ShortenGrace, with which an operator lets a restored cluster start sooner."""

from lockd.access import audit
from lockd.access.authorization import AccessPolicy
from lockd.raft.api import ReplicaAdmin
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb


class GraceService:
    def __init__(self, replica: ReplicaAdmin, policy: AccessPolicy) -> None:
        self._replica = replica
        self._policy = policy

    async def ShortenGrace(self, message: pb.ShortenGraceRequest, caller: Caller) -> pb.ShortenGraceResponse:  # noqa: N802 - gRPC's name
        """Makes the grace period end within the requested time, and returns what is left of it.

        Raises Refused if the caller is not an unrestricted admin, or if this node cannot tell that the call worked.
        """
        self._policy.check_operator(caller.credential)
        replica = self._replica
        status = replica.status()
        grace = status.grace
        if grace is None and (status.has_joined or status.is_restored):
            return pb.ShortenGraceResponse()
        if grace is None or grace.node != replica.me:
            where = f"node {grace.node}" if grace else "the node on which it was"
            raise Refused(Reason.NO_LEADER, f"the backup was not restored on node {replica.me}; send this to {where}")
        remaining_ms = min(grace.remaining_ms, message.remaining_ms)
        replica.shorten_grace(remaining_ms)
        audit.log_action(
            "grace period shortened", "done", caller, remaining_ms=remaining_ms, previous_ms=grace.remaining_ms
        )
        return pb.ShortenGraceResponse(remaining_ms=remaining_ms)
