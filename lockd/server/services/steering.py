"""Implements Transfer, Resolve and ShortenGrace, with which an operator steers one node's replica."""

import asyncio
from collections.abc import Callable

from lockd.access import audit
from lockd.access.authorization import AccessPolicy
from lockd.raft.api import ReplicaAdmin
from lockd.raft.safeguards.divergence import Resolution
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb

CATCH_UP_S, TAKE_OVER_S = 5.0, 1.0
"""The transferee gets this long to nearly catch up with the log, and then this long to win the election. During the
second period, the leader appends nothing while the transferee has the whole log.
"""

TAKE_OVER_ROUNDS = 5
"""The election also gets this many replication rounds, which matter if the disks or the links are slow."""

LAG_MAX = 256
"""The transfer starts once the transferee is fewer than this many log entries behind."""

POLL_S = 0.005


class OperatorService:
    def __init__(self, replica: ReplicaAdmin, policy: AccessPolicy) -> None:
        self._replica = replica
        self._policy = policy

    async def Transfer(self, message: pb.TransferRequest, caller: Caller) -> pb.TransferResponse:  # noqa: N802 - gRPC's name
        """Transfers leadership to the requested voter, or to any other one, without failing any call.

        Raises Refused if the caller is not an unrestricted admin, this node is not the leader, or no voter takes over
        in time.
        """
        self._policy.check_operator(caller.credential)
        replica = self._replica
        to = message.to_node
        members = sorted(replica.others | {replica.me})
        if to and to not in members:
            known = ", ".join(map(str, members))
            if to in replica.status().learners:
                raise Refused(Reason.INVALID_ARGUMENT, f"to_node: {to} is a learner; the voters are {known}")
            raise Refused(Reason.INVALID_ARGUMENT, f"to_node: {to} is not a member; the voters are {known}")
        if not replica.is_leader:
            raise Refused(Reason.NO_LEADER, f"node {replica.me} is not the leader; nothing was done")
        if to == replica.me:
            replica.keep_leadership()
            return pb.TransferResponse(leader_id=to)
        outcome = "not done"
        try:
            await self._transfer(frozenset({to}) if to else replica.others)
            outcome = "done"
        finally:
            audit.log_action("leadership transferred", outcome, caller, to=to or "any", leader=replica.leader)
        return pb.TransferResponse(leader_id=replica.leader or 0)

    async def _transfer(self, transferees: frozenset[int]) -> None:
        replica = self._replica
        if not transferees:
            raise Refused(Reason.BUSY, f"node {replica.me} is the only voter, and remains the leader")
        who = " or ".join(map(str, sorted(transferees)))

        def is_ready() -> bool:
            status = replica.status()
            lags = [replica.log.last - status.match_indexes.get(node, 0) for node in transferees & status.connected]
            return not replica.is_leader or any(lag < LAG_MAX for lag in lags)

        if not transferees & replica.status().connected or not await _wait_until(is_ready, CATCH_UP_S):
            raise Refused(Reason.BUSY, f"node {who} is down or lags behind; node {replica.me} remains the leader")
        limit_s = TAKE_OVER_S + TAKE_OVER_ROUNDS * replica.round_s
        replica.transfer_leadership(transferees, by_operator=True)
        try:
            is_done = await _wait_until(lambda: not replica.is_leader and replica.reaches_leader, limit_s)
        finally:
            replica.transfer_leadership(frozenset())
        if not is_done:
            raise Refused(Reason.BUSY, f"node {who} did not take over in time; see `lockd status` for the leader")

    async def Resolve(self, message: pb.ResolveRequest, caller: Caller) -> pb.ResolveResponse:  # noqa: N802 - gRPC's name
        """Applies a choice between diverged states to this node, and answers once it is on disk.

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

    async def ShortenGrace(self, message: pb.ShortenGraceRequest, caller: Caller) -> pb.ShortenGraceResponse:  # noqa: N802 - gRPC's name
        """Makes a restored cluster's grace period end within the requested time, and returns what is left of it.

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


async def _wait_until(condition: Callable[[], bool], within_s: float) -> bool:
    """Polls the condition until it holds or the time is up, and returns whether it held."""
    loop = asyncio.get_running_loop()
    end = loop.time() + within_s
    while not condition():
        if loop.time() >= end:
            return False
        await asyncio.sleep(POLL_S)
    return True
