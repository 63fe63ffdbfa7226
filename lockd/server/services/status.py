"""Implements ClusterService.Status, which reports this node's view of the cluster."""

from collections.abc import Callable, Mapping
from datetime import datetime
from time import time
from typing import Final

from lockd import build_info
from lockd.access.authorization import AccessPolicy
from lockd.access.expiring_clients import ExpiringClient, ExpiringClients
from lockd.machine.apply import VERSION
from lockd.metrics.disk import Disk
from lockd.metrics.writes import WriteMetrics, write_time_s
from lockd.raft.api import ReplicaApi
from lockd.raft.safeguards.identity import format_id
from lockd.raft.status import ReplicaStatus
from lockd.server.services.members import list_members
from lockd.server.services.quotas import nearly_used
from lockd.server.services.stall import stall_of
from lockd.serving.caller import Caller
from lockd.serving.metrics.capacity import Capacity
from lockd.serving.refusals import Refusals
from lockd_client.proto import lockd_pb2 as pb

TOTALS: Final = (
    "held_locks",
    "request_records",
    "waiters",
    "sessions",
    "state_bytes",
    "refused",
    "recently_refused",
    "warnings",
)
"""The fields of a status that are hidden from callers that are restricted to prefixes."""

CERTIFICATES_MAX = 5
"""A status names only this many expiring client certificates, because every client and peer receives it."""


class ClusterService:
    """Reports the status of this node and its peers from local state, without going through the log."""

    def __init__(
        self,
        replica: ReplicaApi,
        addresses: Mapping[int, str],
        version: str,
        policy: AccessPolicy,
        refusals: Refusals,
        *,
        state_bytes_max: int,
        expires: Callable[[], datetime | None],
        web: Mapping[int, str],
        writes: WriteMetrics,
        disk: Disk,
    ) -> None:
        """Creates the service.

        `addresses` and `web` map node IDs to gRPC and HTTP addresses. `expires` returns when this node's certificate
        expires.
        """
        self._web = web
        self._writes = writes
        self._disk = disk
        self._state_bytes_max = state_bytes_max
        self._expires = expires
        self._replica = replica
        self.addresses = addresses
        self._version = version
        self._commit = build_info.commit()  # Ask now, because a checkout can change while its node runs.
        self._policy = policy
        self._refusals = refusals
        self.has_next_peer_secret = False
        self.data_dir_warning = ""
        self.capacity = Capacity(f"node {replica.me}")
        self.expiring_clients = ExpiringClients()

    @property
    def leader_address(self) -> str:
        """Returns the leader's client address, or an empty string if no leader is known."""
        return self.addresses.get(self._replica.leader or 0, "")

    async def Status(self, message: pb.StatusRequest, caller: Caller) -> pb.StatusResponse:  # noqa: N802 - gRPC's name
        return self.status(caller)

    def brief_status(self, caller: Caller) -> pb.StatusResponse:
        """Answers a liveness ping. A node that cannot commit returns its whole status, which explains why."""
        replica = self._replica
        if not replica.leader or stall_of(replica):
            return self.status(caller)
        self._policy.check_valid(caller.credential)
        clock_ms = replica.state.scalars.clock_ms
        return pb.StatusResponse(leader_id=replica.leader, term=replica.log.term, clock_ms=clock_ms)

    def status(self, caller: Caller) -> pb.StatusResponse:
        """Builds the status response for a caller. Raises Refused if the caller's credential is not valid."""
        self._policy.check_valid(caller.credential)
        self._replica.events.flush()  # This brings the durations of disk writes up to date.
        grant = self._policy.grant(caller.credential)
        status = self.shared_status()
        for name in TOTALS if self._policy.is_restricted(caller.credential) else ():
            status.ClearField(name)
        status.MergeFrom(
            pb.StatusResponse(
                identity=grant.name if grant else "",
                caller_role=grant.role.name if grant else "ADMIN",
                prefixes=grant.prefixes if grant else (),
                quotas=nearly_used(self._policy, caller.credential),
            )
        )
        for client in self.expiring_clients.current():
            if client.certificate == caller.certificate and (own := self._expiry(client)) not in status.warnings:
                status.warnings.append(own)
        return status

    def shared_status(self) -> pb.StatusResponse:
        """Builds the part of the status that is the same for every caller, including the totals."""
        replica = self._replica
        status = replica.status()
        support = replica.version_support()
        state, scalars = replica.state, replica.state.scalars
        expires, space = self._expires(), self._disk.space()
        return pb.StatusResponse(
            node_id=replica.me,
            version=self._version,
            commit=self._commit,
            role=status.role,
            leader_id=replica.leader or 0,
            leader_address=self.leader_address,
            term=replica.log.term,
            epoch=scalars.epoch,
            clock_ms=scalars.clock_ms,
            commit_index=replica.log.commit,
            applied_index=replica.log.applied,
            first_log_index=replica.log.first,
            last_log_index=replica.log.last,
            revision=scalars.revision,
            machine_version=VERSION,
            version_in_force=scalars.version,
            max_machine_version=support.offered if support.offered < support.supported else 0,
            has_next_peer_secret=self.has_next_peer_secret,
            state_bytes_max=self._state_bytes_max,
            certificate_expires_ms=int(expires.timestamp() * 1000) if expires else 0,
            peers=[
                pb.Peer(
                    node_id=peer,
                    address=self.addresses.get(peer, ""),
                    connected=peer in status.connected,
                    match_index=status.match_indexes[peer],
                    machine_version=support.peers.get(peer, 0) if replica.is_leader else 0,
                    http_address=self._web.get(peer, ""),
                    round_trip_us=_microseconds(status.round_trips_s.get(peer, 0.0)),
                )
                for peer in sorted(status.others)
            ],
            unix_ms=int(time() * 1000),
            disk_free_bytes=space.free,
            disk_bytes=space.size,
            write_us=_microseconds(write_time_s(status.sync_s, replica.writing_s)),
            write_max_us=_microseconds(self._writes.longest_s),
            members=list_members(replica.me, status, self.addresses),
            slow_disk=status.slow_disk,
            members_settled=status.is_settled,
            members_complaint=status.config_warning,
            extra_node_id=status.extra_node,
            cluster_id=replica.cluster_id,
            restored_from=[format_id(each) for each in scalars.restored_from if each],
            restored_token=status.restored_token,
            problems=_problems(status),
            warnings=self._warnings(),
            stalled=stall_of(replica) is not None,
            held_locks=len(state.holds),
            request_records=len(state.records),
            waiters=len(state.waiters),
            sessions=state.sessions_count,
            state_bytes=state.bytes,
            refused=self._refusals.counts,
            recently_refused=self._refusals.recent,
        )

    def _warnings(self) -> list[pb.Problem]:
        me = self._replica.me
        full = [
            pb.Problem(kind="limits", node_id=me, message=each.message(f"node {me}"))
            for each in self.capacity.nearly_full
        ]
        displaced = (
            [pb.Problem(kind="disks", node_id=me, message=self.data_dir_warning)] if self.data_dir_warning else []
        )
        return [*displaced, *full, *map(self._expiry, self.expiring_clients.current()[:CERTIFICATES_MAX])]

    def _expiry(self, client: ExpiringClient) -> pb.Problem:
        return pb.Problem(kind="certificates", node_id=self._replica.me, message=client.message)


def _microseconds(seconds: float) -> int:
    """Converts a duration for a field of 32 bits, which ends at 71 minutes."""
    return min(int(seconds * 1e6), 2**32 - 1)


def _problems(status: ReplicaStatus) -> list[pb.Problem]:
    found = [
        pb.Problem(kind=kind, node_id=node, message=text, verdict=verdict)
        for kind, node, text, verdict in status.problems
    ]
    if status.grace:
        found.append(pb.Problem(kind="grace_period", node_id=status.grace.node, message=status.grace.message))
    return found
