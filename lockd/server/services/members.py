"""Implements ClusterService.ChangeMember, and builds the list of members that Status returns."""

from collections.abc import Mapping
from typing import Any

from lockd.access.admission import Admission
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.apply import is_in_force
from lockd.machine.tables import LEARNER, REMOVED
from lockd.raft.replica import Replica
from lockd.server.services.dispatch import Method
from lockd.server.services.translate import Fields, RequestContext
from lockd.server.services.unary import answer
from lockd_client.proto import lockd_pb2 as pb

NOT_SUPPORTED = "some members run an older lockd that does not support this: upgrade all nodes first"

_ROLES = {pb.LET_IN: LEARNER, pb.REMOVE: REMOVED}


class MemberService:
    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def ChangeMember(self, message: pb.ChangeMemberRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        """Adds a node to the cluster or removes one. Raises Refused if the caller may not, or if this node has not
        joined.
        """
        admission = self._admission
        if not admission.replica.has_joined:
            raise Refused(Reason.NO_LEADER, "this node has not joined the cluster yet")
        if not is_in_force(admission.replica.state, c.ChangeMember):
            self._check_caller(message, caller)
            return pb.ChangeMemberResponse(refused=NOT_SUPPORTED, clock_ms=admission.clock_ms)
        if message.change == pb.REMOVE and message.node_id == admission.replica.me and admission.replica.others:
            return await self._remove_self(message, caller)
        return await answer(admission, CHANGE_MEMBER, message, caller)

    async def _remove_self(self, message: pb.ChangeMemberRequest, caller: Caller) -> Any:
        """Removes this node from the cluster. It learns no outcomes afterwards, so it first drains calls without
        request IDs.
        """
        self._check_caller(message, caller)
        await self._admission.idless_calls.drain()
        response: Any = await answer(self._admission, CHANGE_MEMBER, message, caller)
        if response.refused and not response.passing:
            self._admission.idless_calls.resume()
        return response

    def _check_caller(self, message: pb.ChangeMemberRequest, caller: Caller) -> None:
        """Raises Refused unless the caller may change the cluster's members."""
        command = c.ChangeMember(call=self._admission.replica.calls.new_call(), part=REMOVED, node=message.node_id)
        self._admission.policy.check(caller.credential, command)


def _command(message: pb.ChangeMemberRequest, call: c.CallId, _context: RequestContext) -> c.ChangeMember:
    """Converts a ChangeMember request into its command. Raises Refused if the kind of change is unknown."""
    role = _ROLES.get(message.change)
    if role is None:
        raise Refused(Reason.INVALID_ARGUMENT, f"change is {message.change}; it must be 1 (LET_IN) or 2 (REMOVE)")
    return c.ChangeMember(call=call, part=role, node=message.node_id)


def _response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.MemberChanged)
    return {
        "changed": not outcome.refused,
        "refused": outcome.refused,
        "passing": outcome.is_passing,
        "clock_ms": clock_ms,
    }


CHANGE_MEMBER = Method(
    response=pb.ChangeMemberResponse, command_type=c.ChangeMember, command=_command, encode=_response
)


def list_members(replica: Replica, addresses: Mapping[int, str]) -> list[pb.Member]:
    """Returns the members and the nodes that wait to join, by node ID. The list is empty if this node has not joined
    yet.
    """
    members, succession = replica.members, replica.succession
    if not members.journal.joined:
        return []
    configuration = members.config
    roles = {
        **dict.fromkeys(members.waiting, pb.WAITS),
        **dict.fromkeys(configuration.learners, pb.LEARNS),
        **dict.fromkeys(configuration.voters, pb.VOTES),
    }
    return [
        pb.Member(
            node_id=node,
            part=role,
            address=addresses.get(node, ""),
            connected=node == members.me or node in replica.connected,
            priority=succession.preferences.priorities.get(node, 0),
            slow_disk=node in succession.reports and succession.reports[node].is_slow,
        )
        for node, role in sorted(roles.items())
    ]
