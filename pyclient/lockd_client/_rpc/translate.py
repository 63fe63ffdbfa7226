"""Converts protobuf messages, which use milliseconds, to the client's values, which use seconds."""

from collections.abc import Iterable
from dataclasses import dataclass

from lockd_client.clock import deadline_of
from lockd_client.proto import lockd_pb2
from lockd_client.values import (
    PASSED,
    Asked,
    CycleLink,
    Event,
    EventKind,
    Holder,
    LockInfo,
    Mode,
    Outcome,
    RenewAnswer,
    TokenCheck,
    Waiter,
)


def mode_message(shared: bool) -> lockd_pb2.Mode:
    return lockd_pb2.SHARED if shared else lockd_pb2.EXCLUSIVE


def mode_of(number: int) -> Mode:
    return Mode.SHARED if number == lockd_pb2.SHARED else Mode.EXCLUSIVE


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
        metadata=dict(labels) if (labels := message.metadata) else {},  # Iterating is slow even if there are none.
        mode=mode_of(message.mode),
        session_id=message.session_id,
        agent=message.agent,
        count=message.count,
        names=message.names,
        identity=message.identity,
        tree=message.tree,
        held_slots=tuple(message.held_slots[:]),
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
