"""Converts protobuf messages, which use milliseconds, to the client's values, which use seconds."""

from collections.abc import Iterable
from dataclasses import dataclass

from lockd_client.clock import deadline_of
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.values import (
    PASSED,
    AccessToken,
    Asked,
    CycleLink,
    Event,
    EventKind,
    Holder,
    LockInfo,
    Member,
    Mode,
    Outcome,
    Peer,
    Problem,
    Quota,
    QuotaBound,
    RenewAnswer,
    Role,
    Status,
    TokenCheck,
    Waiter,
)


def mode_message(shared: bool) -> lockd_pb2.Mode:
    return lockd_pb2.SHARED if shared else lockd_pb2.EXCLUSIVE


def mode_of(number: int) -> Mode:
    return Mode.SHARED if number == lockd_pb2.SHARED else Mode.EXCLUSIVE


_PARTS = {lockd_pb2.VOTES: "votes", lockd_pb2.LEARNS: "learns", lockd_pb2.WAITS: "waits"}
_KINDS = {number: EventKind[name.removeprefix("EVENT_")] for name, number in lockd_pb2.EventKind.items()}
OUTCOMES = {number: Outcome[name.removeprefix("OUTCOME_")] for name, number in lockd_pb2.Outcome.items()}


def event_kind(number: int) -> EventKind:
    return _KINDS.get(number, EventKind.UNSPECIFIED)


def asked_in(
    message: lockd_pb2.Holder | lockd_pb2.HistoryEntry | lockd_pb2.CheckTokenResponse | lockd_pb2.AskResponse,
    clock_ms: int,
) -> Asked | None:
    """Converts the `asked` field of a message, or returns None if it is not set."""
    return _asked(message.asked, clock_ms) if message.HasField("asked") else None


def _asked(asked: lockd_pb2.Asked, clock_ms: int) -> Asked:
    return Asked(
        reason=asked.reason,
        by=asked.by,
        by_identity=asked.by_identity,
        since_ms=asked.since_ms,
        age=max(0, clock_ms - asked.since_ms) / 1000,
    )


def holders_of(messages: Iterable[lockd_pb2.Holder], clock_ms: int) -> tuple[Holder, ...]:
    return tuple(_holder(message, clock_ms) for message in messages)


def _holder(message: lockd_pb2.Holder, clock_ms: int) -> Holder:
    return Holder(
        name=message.name,
        token=message.token,
        owner=message.owner,
        acquired_ms=message.acquired_ms,
        age=max(0, clock_ms - message.acquired_ms) / 1000,
        ttl=message.ttl_ms / 1000,
        lease_remaining=message.lease_remaining_ms / 1000,
        reason=message.reason,
        metadata=dict(message.metadata),
        mode=mode_of(message.mode),
        session_id=message.session_id,
        agent=message.agent,
        count=message.count,
        names=message.names,
        identity=message.identity,
        tree=message.tree,
        held_slots=tuple(message.held_slots),
        slots=message.slots,
        asked=asked_in(message, clock_ms),
        key=message.key,
        attempt=message.run_attempt,
        in_use=message.in_use,
        stopping=_asked(message.stopping, clock_ms) if message.HasField("stopping") else None,
    )


def cycle_of(messages: Iterable[lockd_pb2.CycleLink]) -> tuple[CycleLink, ...]:
    return tuple(
        CycleLink(owner=link.owner, session_id=link.session_id, agent=link.agent, name=link.name) for link in messages
    )


def waiters_of(messages: Iterable[lockd_pb2.Waiter], clock_ms: int) -> tuple[Waiter, ...]:
    return tuple(_waiter(message, clock_ms) for message in messages)


def _waiter(message: lockd_pb2.Waiter, clock_ms: int) -> Waiter:
    return Waiter(
        name=message.name,
        mode=mode_of(message.mode),
        position=message.position,
        owner=message.owner,
        session_id=message.session_id,
        agent=message.agent,
        waited=max(0, clock_ms - message.since_ms) / 1000,
        until_ms=message.until_ms,
        reason=message.reason,
        metadata=dict(message.metadata),
        identity=message.identity,
        tree=message.tree,
        take=message.take,
        slots=message.slots,
        arrival=message.arrival,
        passes=message.passes,
        key=message.key,
        offered_to_node=message.offered_to_node,
    )


def renew_answer(message: lockd_pb2.RenewResponse, sent: float) -> RenewAnswer:
    renewed = message.outcome == lockd_pb2.RENEWED
    remaining = message.lease_remaining_ms / 1000
    deadline = deadline_of(sent, remaining) if renewed else PASSED
    return RenewAnswer(renewed=renewed, lease_remaining=remaining, deadline=deadline, sent=sent)


def keep_alive_answer(message: lockd_pb2.KeepAliveResponse | lockd_pb2.OpenSessionResponse, sent: float) -> RenewAnswer:
    remaining = message.lease_remaining_ms / 1000
    return RenewAnswer(renewed=True, lease_remaining=remaining, deadline=deadline_of(sent, remaining), sent=sent)


@dataclass(frozen=True, slots=True)
class Opened:
    session_id: int
    ttl: float
    renewal: RenewAnswer


def opened(message: lockd_pb2.OpenSessionResponse, sent: float) -> Opened:
    return Opened(message.session_id, message.ttl_ms / 1000, keep_alive_answer(message, sent))


@dataclass(frozen=True, slots=True)
class Page:
    """One page of a listing. The next page starts after `next`, which is empty on the last page."""

    holders: tuple[Holder, ...]
    waiters: tuple[Waiter, ...]
    next: str


def page_of(message: lockd_pb2.ListResponse) -> Page:
    return Page(
        holders_of(message.holders, message.clock_ms), waiters_of(message.waiters, message.clock_ms), message.next
    )


def lock_info(name: str, message: lockd_pb2.GetResponse) -> LockInfo:
    return LockInfo(
        name=name,
        holders=holders_of(message.holders, message.clock_ms),
        waiters=waiters_of(message.waiters, message.clock_ms),
        holders_count=message.holders_count,
        waiters_count=message.waiters_count,
        delayed_until_ms=message.delayed_until_ms,
        clock_ms=message.clock_ms,
        size=message.size,
        slots_held=message.slots_held,
        slots_reserved=message.slots_reserved,
    )


def token_check(message: lockd_pb2.CheckTokenResponse) -> TokenCheck:
    holders = holders_of(message.holders, message.clock_ms)
    return TokenCheck(
        is_current=message.is_current,
        holders=holders,
        wanted=message.wanted,
        asked=asked_in(message, message.clock_ms),
    )


def event_of(message: lockd_pb2.Event) -> Event:
    return Event(
        revision=message.revision,
        kind=event_kind(message.kind),
        wants=tuple((want.name, mode_of(want.mode)) for want in message.wants),
        clock_ms=message.clock_ms,
        token=message.token,
        owner=message.owner,
        session_id=message.session_id,
        reason=message.reason,
        by=message.by,
        by_identity=message.by_identity,
        by_credential=message.by_credential,
        trees=tuple(want.tree for want in message.wants if want.tree),
        take={want.name: want.take for want in message.wants if want.take},
        held_slots={want.name: tuple(want.held_slots) for want in message.wants if want.held_slots},
        replaces=message.replaces,
        replaced_by=message.replaced_by,
        key=message.key,
        pause=message.pause_ms / 1000,
    )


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
        quotas=tuple(map(quota, message.quotas)),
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
    return Problem(kind=message.kind, node_id=message.node_id, message=message.message)


def quota(message: lockd_pb2.Quota) -> Quota:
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


_ROLES = {Role.READ: lockd_pb2.READ, Role.LOCK: lockd_pb2.LOCK, Role.ADMIN: lockd_pb2.ADMIN}


def role_message(role: Role | str) -> lockd_pb2.Role:
    """Converts a role to its protobuf value, or raises InvalidArgument for an unknown role."""
    if role not in tuple(Role):
        raise InvalidArgument(f"role must be one of {', '.join(Role)}, not {role!r}")
    return _ROLES[Role(role)]


def role_of(number: int) -> Role | None:
    return next((role for role, known in _ROLES.items() if known == number), None)


def access_token(message: lockd_pb2.AccessToken) -> AccessToken:
    return AccessToken(
        id=message.token_id,
        name=message.name,
        role=role_of(message.role),
        prefixes=tuple(message.prefixes),
        created_ms=message.created_ms,
        created_by=message.created_by,
    )
