"""Implements ClusterService.Resolve, with which an operator chooses between diverged states."""

from lockd.access import audit
from lockd.access.authorization import AccessPolicy
from lockd.raft.api import ReplicaAdmin
from lockd.raft.safeguards.divergence import Resolution
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb


class ResolveService:
    def __init__(self, replica: ReplicaAdmin, policy: AccessPolicy) -> None:
        self._replica = replica
        self._policy = policy

    async def Resolve(self, message: pb.ResolveRequest, caller: Caller) -> pb.ResolveResponse:  # noqa: N802 - gRPC's name
        """Applies the choice to this node, and answers once it is on disk.

        Raises Refused if the caller is not an unrestricted admin, or the chosen node is not a member.
        """
        self._policy.check_operator(caller.credential)
        replica = self._replica
        keep = message.keep_node
        status = replica.status()
        members = sorted(status.voters | status.learners | {replica.me})
        if keep not in members:
            known = ", ".join(map(str, members))
            raise Refused(Reason.INVALID_ARGUMENT, f"keep_node: {keep} is not a member; the members are {known}")
        resolution = replica.resolve_divergence(keep)
        outcome = "not done" if resolution is Resolution.NOT_COMPARED else "done"
        audit.log_action("divergence resolved", outcome, caller, keep=keep, rejected=resolution is Resolution.REJECTED)
        await replica.persisted()
        return pb.ResolveResponse(kept=resolution is Resolution.KEPT, rejected=resolution is Resolution.REJECTED)
