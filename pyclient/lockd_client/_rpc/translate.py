"""Converts protobuf messages, which use milliseconds, to the client's values, which use seconds."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.message import Message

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


def copied[T](kind: type[T], message: Message, /, **converted: Any) -> T:
    """Creates a dataclass from the `converted` fields, and from the message's scalars that have the others' names."""
    for name in vars(kind)["__dataclass_fields__"]:
        if name not in converted:
            converted[name] = getattr(message, name)
    return kind(**converted)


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
    return copied(Asked, asked, age=max(0, clock_ms - asked.since_ms) / 1000)


def holders_of(messages: Iterable[lockd_pb2.Holder], clock_ms: int) -> tuple[Holder, ...]:
    return tuple(
        copied(
            Holder,
            message,
            age=max(0, clock_ms - message.acquired_ms) / 1000,
            ttl=message.ttl_ms / 1000,
            lease_remaining=message.lease_remaining_ms / 1000,
            metadata=dict(message.metadata),
            mode=mode_of(message.mode),
            held_slots=tuple(message.held_slots),
            asked=asked_in(message, clock_ms),
            attempt=message.run_attempt,
            stopping=_asked(message.stopping, clock_ms) if message.HasField("stopping") else None,
        )
        for message in messages
    )


def cycle_of(messages: Iterable[lockd_pb2.CycleLink]) -> tuple[CycleLink, ...]:
    return tuple(CycleLink(link.owner, link.session_id, link.agent, link.name) for link in messages)


def waiters_of(messages: Iterable[lockd_pb2.Waiter], clock_ms: int) -> tuple[Waiter, ...]:
    return tuple(
        copied(
            Waiter,
            message,
            mode=mode_of(message.mode),
            waited=max(0, clock_ms - message.since_ms) / 1000,
            metadata=dict(message.metadata),
        )
        for message in messages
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
    return copied(
        LockInfo,
        message,
        name=name,
        holders=holders_of(message.holders, message.clock_ms),
        waiters=waiters_of(message.waiters, message.clock_ms),
    )


def token_check(message: lockd_pb2.CheckTokenResponse) -> TokenCheck:
    holders = holders_of(message.holders, message.clock_ms)
    return copied(TokenCheck, message, holders=holders, asked=asked_in(message, message.clock_ms))


def event_of(message: lockd_pb2.Event) -> Event:
    return copied(
        Event,
        message,
        kind=event_kind(message.kind),
        wants=tuple((want.name, mode_of(want.mode)) for want in message.wants),
        trees=tuple(want.tree for want in message.wants if want.tree),
        take={want.name: want.take for want in message.wants if want.take},
        held_slots={want.name: tuple(want.held_slots) for want in message.wants if want.held_slots},
    )


def status_of(message: lockd_pb2.StatusResponse) -> Status:
    return copied(
        Status,
        message,
        peers=tuple(copied(Peer, peer) for peer in message.peers),
        refused=dict(message.refused),
        recently_refused=dict(message.recently_refused),
        prefixes=tuple(message.prefixes),
        certificate_expires=message.certificate_expires_ms / 1000,
        unix_time=message.unix_ms / 1000,
        disk_free=message.disk_free_bytes,
        disk_size=message.disk_bytes,
        write_time=message.write_us / 1e6,
        write_time_max=message.write_max_us / 1e6,
        members=tuple(copied(Member, each, part=_PARTS.get(each.part, "")) for each in message.members),
        quotas=tuple(map(quota, message.quotas)),
        restored_from=tuple(message.restored_from),
        problems=tuple(copied(Problem, each) for each in message.problems),
        warnings=tuple(copied(Problem, each) for each in message.warnings),
    )


def quota(message: lockd_pb2.Quota) -> Quota:
    limits: Final = ("holds", "waiters", "sessions", "runs")
    bounds = {name: copied(QuotaBound, getattr(message, name)) if message.HasField(name) else None for name in limits}
    return copied(Quota, message, **bounds)


_ROLES = {Role.READ: lockd_pb2.READ, Role.LOCK: lockd_pb2.LOCK, Role.ADMIN: lockd_pb2.ADMIN}


def role_message(role: Role | str) -> lockd_pb2.Role:
    """Converts a role to its protobuf value, or raises InvalidArgument for an unknown role."""
    if role not in tuple(Role):
        raise InvalidArgument(f"role must be one of {', '.join(Role)}, not {role!r}")
    return _ROLES[Role(role)]


def role_of(number: int) -> Role | None:
    return next((role for role, known in _ROLES.items() if known == number), None)


def access_token(message: lockd_pb2.AccessToken) -> AccessToken:
    return copied(
        AccessToken, message, id=message.token_id, role=role_of(message.role), prefixes=tuple(message.prefixes)
    )
