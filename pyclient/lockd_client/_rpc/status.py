"""Builds the call for a node's status, and converts its response."""

from lockd_client._rpc import methods
from lockd_client._rpc.calls import Call
from lockd_client.cluster import Member, Peer, Problem, Quota, QuotaBound, Status
from lockd_client.proto import lockd_pb2

_PARTS = {lockd_pb2.VOTES: "votes", lockd_pb2.LEARNS: "learns", lockd_pb2.WAITS: "waits"}


def ask_status(endpoint: str = "") -> Call[Status]:
    return Call(methods.STATUS, lockd_pb2.StatusRequest(), lambda answer, _: status_of(answer), endpoint=endpoint)


def status_of(message: lockd_pb2.StatusResponse) -> Status:
    return Status(
        node_id=message.node_id,
        version=message.version,
        role=message.role,
        leader_id=message.leader_id,
        leader_address=message.leader_address,
        term=message.term,
        epoch=message.epoch,
        clock_ms=message.clock_ms,
        commit_index=message.commit_index,
        applied_index=message.applied_index,
        first_log_index=message.first_log_index,
        last_log_index=message.last_log_index,
        held_locks=message.held_locks,
        request_records=message.request_records,
        machine_version=message.machine_version,
        peers=tuple(map(_peer, message.peers)),
        waiters=message.waiters,
        sessions=message.sessions,
        revision=message.revision,
        refused=dict(message.refused),
        identity=message.identity,
        prefixes=tuple(message.prefixes),
        state_bytes=message.state_bytes,
        state_bytes_max=message.state_bytes_max,
        certificate_expires=message.certificate_expires_ms / 1000,
        version_in_force=message.version_in_force,
        unix_time=message.unix_ms / 1000,
        disk_free=message.disk_free_bytes,
        disk_size=message.disk_bytes,
        write_time=message.write_us / 1e6,
        write_time_max=message.write_max_us / 1e6,
        members=tuple(map(_member, message.members)),
        members_settled=message.members_settled,
        members_complaint=message.members_complaint,
        extra_node_id=message.extra_node_id,
        quotas=tuple(map(quota_of, message.quotas)),
        cluster_id=message.cluster_id,
        restored_from=tuple(message.restored_from),
        problems=tuple(map(_problem, message.problems)),
        slow_disk=message.slow_disk,
        recently_refused=dict(message.recently_refused),
        max_machine_version=message.max_machine_version,
        has_next_peer_secret=message.has_next_peer_secret,
        commit=message.commit,
        restored_token=message.restored_token,
        warnings=tuple(map(_problem, message.warnings)),
    )


def _peer(message: lockd_pb2.Peer) -> Peer:
    return Peer(
        node_id=message.node_id,
        address=message.address,
        connected=message.connected,
        match_index=message.match_index,
        machine_version=message.machine_version,
        round_trip=message.round_trip_us / 1e6,
    )


def _member(message: lockd_pb2.Member) -> Member:
    return Member(
        node_id=message.node_id,
        part=_PARTS.get(message.part, ""),
        address=message.address,
        connected=message.connected,
        priority=message.priority,
        slow_disk=message.slow_disk,
        behind=message.behind,
    )


def _problem(message: lockd_pb2.Problem) -> Problem:
    return Problem(kind=message.kind, node_id=message.node_id, message=message.message, verdict=message.verdict)


def quota_of(message: lockd_pb2.Quota) -> Quota:
    return Quota(
        prefix=message.prefix,
        identity=message.identity,
        holds=_bound(message.holds) if message.HasField("holds") else None,
        waiters=_bound(message.waiters) if message.HasField("waiters") else None,
        sessions=_bound(message.sessions) if message.HasField("sessions") else None,
        runs=_bound(message.runs) if message.HasField("runs") else None,
    )


def _bound(message: lockd_pb2.QuotaBound) -> QuotaBound:
    return QuotaBound(most=message.most, used=message.used)
