"""Translates between the protobuf messages for locks and sessions and the state machine's commands and outcomes.

A function that builds a command raises Refused if the request is malformed. A response is built as a dict of its
fields. Protobuf fills a message from such a dict without intermediate objects, even if the message is nested in
another.
"""

import hashlib
import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from operator import attrgetter
from typing import Any

from google.protobuf.message import Message
from msgspec import Struct

from lockd.access import validation
from lockd.access.idless_calls import generate_request
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.constants import DAY_MS, NAMES_PER_REQUEST_MAX, RUN_KEEP_MAX_MS
from lockd.machine.queries import place_after
from lockd.machine.status import run_state
from lockd.machine.tables import Asked, CycleLink, Intervention, Run, Stop
from lockd.machine.wants import EXCLUSIVE_MODES, TREE_MODES, slots_of
from lockd.server.services import paging
from lockd_client.proto import lockd_pb2 as pb

RUN_KEEP_MS = 30 * DAY_MS
"""A run record without a period is kept this long, unless the request says otherwise."""

METADATA_ENTRIES_MAX = 32 * 1024
"""More distinct keys than this exceed every permitted value of `limits.metadata_bytes`."""

_IN_LOCK = re.compile(r"(.*)\x1f(\d{1,18})\.(\d{1,18})\.(\d{1,18})\.(\d{1,18})", re.ASCII)
"""Matches a `next` that points into a lock: its name, a control character that no name contains, and a place."""

Fields = dict[str, Any]
Wants = tuple[tuple[c.Want, ...], tuple[c.Slots, ...]]
"""The locks that a request asks for, and the slots of those that are semaphores."""

_MODES = (c.Mode.EXCLUSIVE, c.Mode.SHARED, c.Mode.SLOTS, c.Mode.EXCLUSIVE_TREE, c.Mode.SHARED_TREE, c.Mode.EXCLUSIVE)
"""The last of these is for ONCE. A key needs a mode of its own, because older nodes ignore unknown fields."""
_ONCE_FIELDS = (*c.Once._fields, "schedule", "due_in_ms", "due_unix_ms", "allowance_ms", "overlap", "ignore_pause")
_FAILURES = (None, *c.Failure)
_FILTERS = (None, c.Mode.EXCLUSIVE, c.Mode.SHARED)
_IS_STALE = (False, True)
_NAME = attrgetter("name")

EVENT_KINDS = {
    o.EventKind.GRANTED: pb.EVENT_GRANTED,
    o.EventKind.RELEASED: pb.EVENT_RELEASED,
    o.EventKind.EXPIRED: pb.EVENT_EXPIRED,
    o.EventKind.BROKEN: pb.EVENT_BROKEN,
    o.EventKind.WAITING: pb.EVENT_WAITING,
    o.EventKind.LEFT: pb.EVENT_LEFT,
    o.EventKind.DELAY_ENDED: pb.EVENT_DELAY_ENDED,
    o.EventKind.ASKED: pb.EVENT_ASKED,
    o.EventKind.CANCELLED: pb.EVENT_CANCELLED,
    o.EventKind.PAUSED: pb.EVENT_PAUSED,
    o.EventKind.RESUMED: pb.EVENT_RESUMED,
    o.EventKind.UNCANCELLED: pb.EVENT_UNCANCELLED,
}


class RequestContext(Struct, frozen=True):
    """Contains the caller's identity and the current time, which are needed to turn a request into a command."""

    identity: str
    credential: str
    clock_ms: int
    """The cluster clock according to this node's applied state."""


# -- request ids


def request(message: Any, call: c.CallId, context: RequestContext) -> c.Request:
    """Builds a command's Request from the message's `request` field, or generates a request ID if that is not set."""
    if not message.HasField("request"):
        return generate_request(call, context.identity, context.clock_ms)
    id = message.request
    answered = None
    if id.client:
        if (count := len(id.answered)) > validation.ANSWERED_RANGES_MAX:
            problem = f"has {count} ranges; the limit is {validation.ANSWERED_RANGES_MAX}"
            raise validation.invalid("request.answered", problem)
        ranges = tuple([(span.first, span.last) for span in id.answered[:]]) if count else ()
        answered = c.Answered(id.answered_below, ranges)
    return c.Request(key(id, context.identity), digest(message), id.not_after_ms, answered)


def key(id: pb.RequestId, caller: str) -> c.Key:
    """Converts a RequestId message into the key of a caller's request. Raises Refused if the ID is malformed."""
    free, client, sequence = id.id, id.client, id.sequence
    validation.check_id(free, client, sequence)
    return c.Key(caller, c.CLIENT_ID + client + sequence.to_bytes(8) if client else c.FREE_ID + free)


def digest(message: Message) -> bytes:
    """Returns a digest of the request without its ID and attempt number, which shows whether a retry is the same
    request.
    """
    kind = type(message)
    plain: Any = kind()
    plain.CopyFrom(message)
    plain.ClearField("request")
    if kind is pb.LockRequest:
        plain.attempt = 0
    hasher = _digest_prefix(kind.DESCRIPTOR).copy()
    hasher.update(plain.SerializeToString(deterministic=True))
    return hasher.digest()


@cache
def _digest_prefix(descriptor: Any) -> hashlib.blake2b:
    return hashlib.blake2b(f"{descriptor.name}\n".encode(), digest_size=16)


# -- commands


def acquire(message: pb.LockRequest, call: c.CallId, context: RequestContext) -> c.Acquire:
    wants, slots = _requested(message)
    is_once = message.mode == pb.ONCE or message.key or message.keep_ms or message.max_attempts or message.period_ms
    has_schedule = message.schedule or message.due_in_ms or message.due_unix_ms or message.allowance_ms
    metadata = _metadata(message.metadata) if message.metadata else ()
    return c.Acquire(
        call=call,
        request=request(message, call, context),
        wants=wants,
        slots=slots,
        attempt=message.attempt,
        session=message.session_id,
        agent=message.agent,
        ttl_ms=message.ttl_ms,
        wait_ms=message.wait_ms,
        lock_delay_ms=message.lock_delay_ms,
        reentrant=message.reentrant,
        in_use=message.in_use,
        global_agent=message.global_agent,
        owner=message.owner,
        reason=message.reason,
        metadata=metadata,
        once=_once(message) if is_once or has_schedule or message.overlap or message.ignore_pause else None,
        schedule=_schedule(message) if has_schedule else None,
        overlaps=message.overlap,
        ignores_pause=message.ignore_pause,
    )


def _once(message: pb.LockRequest) -> c.Once:
    """Returns the run that a Lock request asks for. Raises Refused unless its mode is ONCE."""
    if message.mode != pb.ONCE:
        field = next(field for field in _ONCE_FIELDS if getattr(message, field))
        found = "the request has wants" if message.wants else f"the mode is {pb.Mode.Name(message.mode)}"
        raise validation.invalid(field, f"is set, but {found}; it requires one name and the exclusive mode ONCE")
    gap_ms = message.period_ms or message.due_in_ms
    default_ms = min(max(2 * gap_ms, DAY_MS), RUN_KEEP_MAX_MS) if gap_ms else RUN_KEEP_MS
    return c.Once(message.key, message.keep_ms or default_ms, message.max_attempts, message.period_ms)


def _schedule(message: pb.LockRequest) -> c.Schedule:
    return c.Schedule(message.schedule, message.due_in_ms, message.due_unix_ms, message.allowance_ms)


def _requested(message: pb.LockRequest) -> Wants:
    """Returns what a Lock request asks for, from either its `wants` or its `name` and `mode`."""
    if message.wants:
        if message.name or message.mode:
            raise validation.invalid("wants", "cannot be combined with name or mode; give one of them")
        if message.take or message.slots:
            raise validation.invalid("wants", "cannot be combined with take or slots; set them in each of the wants")
        return _wants(message.wants)
    wanted = (c.Want(message.name, _one_of(_MODES, "mode", message.mode)),)
    if message.mode == pb.SLOTS or message.take or message.slots:
        return wanted, (_slots(message, ""),)
    return wanted, ()


def _metadata(entries: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    if len(entries) > METADATA_ENTRIES_MAX:
        problem = f"has {len(entries)} entries, which do not fit in limits.metadata_bytes"
        raise validation.invalid("metadata", problem, "metadata_bytes")
    return tuple([(key, entries[key]) for key in sorted(entries)])


def _wants(messages: Sequence[pb.Want]) -> Wants:
    if len(messages) > NAMES_PER_REQUEST_MAX:
        raise validation.invalid("wants", f"has {len(messages)} names; it must have 1 to {NAMES_PER_REQUEST_MAX}")
    wants: list[c.Want] = []
    slots: list[c.Slots] = []
    for index, message in enumerate(messages):
        wants.append(c.Want(message.name, _one_of(_MODES, "mode", message.mode)))
        if message.mode == pb.ONCE:
            raise validation.invalid(f"wants[{index}].mode", "is ONCE, which requires a Lock with a name and a key")
        # Ignoring these fields would turn a tree lock that was copied from a response into a plain lock.
        if message.tree:
            problem = "is only set in responses; use name with the mode EXCLUSIVE_TREE or SHARED_TREE"
            raise validation.invalid(f"wants[{index}].tree", problem)
        if message.held_slots:
            raise validation.invalid(f"wants[{index}].held_slots", "is only set in responses; slots cannot be chosen")
        if message.mode == pb.SLOTS or message.take or message.slots:
            slots.append(_slots(message, f"wants[{index}]."))
    return tuple(wants), tuple(slots)


def _slots(message: pb.LockRequest | pb.Want, path: str) -> c.Slots:
    """Returns the slots that a message asks for. Raises Refused unless its mode is SLOTS."""
    if message.mode != pb.SLOTS:
        field = "take" if message.take else "slots"
        problem = f"is {getattr(message, field)}, but the mode is {pb.Mode.Name(message.mode)}; it requires SLOTS"
        raise validation.invalid(path + field, problem)
    return c.Slots(message.name, message.take or 1, message.slots)


def convert(message: pb.ConvertRequest, call: c.CallId, context: RequestContext) -> c.Convert:
    wants, slots = _wants(message.wants)
    return c.Convert(call=call, request=request(message, call, context), token=message.token, wants=wants, slots=slots)


def take_over(message: pb.TakeOverRequest, call: c.CallId, context: RequestContext) -> c.TakeOver:
    metadata = _metadata(message.metadata)
    return c.TakeOver(
        call=call,
        request=request(message, call, context),
        token=message.token,
        ttl_ms=message.ttl_ms,
        session=message.session_id,
        agent=message.agent,
        owner=message.owner,
        reason=message.reason,
        metadata=metadata,
        lock_delay_ms=message.lock_delay_ms,
        heir=message.heir,
        in_use=message.in_use,
        global_agent=message.global_agent,
        by_holder=message.by_holder,
    )


def ask(message: pb.AskRequest, call: c.CallId, context: RequestContext) -> c.Ask:
    return c.Ask(
        call=call,
        token=message.token,
        caller=context.identity,
        reason=message.reason,
        owner=message.owner,
        name=message.name,
    )


def _one_of[Value](values: Sequence[Value], field: str, number: int) -> Value:
    """Returns the value for a protobuf enum number. Raises Refused if it is out of range, which protobuf allows."""
    if not 0 <= number < len(values):
        raise validation.invalid(field, f"is {number}; it must be 0 to {len(values) - 1}")
    return values[number]


def release(message: pb.UnlockRequest, call: c.CallId, context: RequestContext) -> c.Release:
    return c.Release(
        call=call,
        request=request(message, call, context),
        token=message.token,
        name=message.name,
        session=message.session_id,
        agent=message.agent if message.session_id else "",
        force=message.force,
        reason=message.reason,
        owner=message.owner,
        credential=context.credential if message.force or message.stop_ms else "",
        succeeded=message.succeeded,
        stop_ms=message.stop_ms,
        unused=message.unused,
        lost=message.lost,
    )


def open_session(message: pb.OpenSessionRequest, call: c.CallId, context: RequestContext) -> c.OpenSession:
    return c.OpenSession(call=call, request=request(message, call, context), ttl_ms=message.ttl_ms, owner=message.owner)


def cancel(message: pb.CancelRequest, call: c.CallId, context: RequestContext) -> c.Cancel:
    return c.Cancel(call=call, key=key(message.request, context.identity))


def keep_alive(message: pb.KeepAliveRequest, call: c.CallId, context: RequestContext) -> c.KeepAlive:
    return c.KeepAlive(call=call, caller=context.identity, session=message.session_id)


def close_session(message: pb.CloseSessionRequest, call: c.CallId, context: RequestContext) -> c.CloseSession:
    return c.CloseSession(call=call, caller=context.identity, session=message.session_id)


def renew(message: pb.RenewRequest, call: c.CallId, context: RequestContext) -> c.Renew:
    return c.Renew(
        call=call,
        caller=context.identity,
        token=message.token,
        ttl_ms=message.ttl_ms,
        finished=message.finished,
        failure=_one_of(_FAILURES, "failure", message.failure),
        failure_code=message.failure_code,
        is_final=message.is_final,
    )


def is_locked(message: pb.IsLockedRequest, call: c.CallId, _context: RequestContext) -> c.IsLocked:
    return c.IsLocked(call=call, name=message.name)


def get(message: pb.GetRequest, call: c.CallId, _context: RequestContext) -> c.Get:
    rest, resume = _start(message.after)
    if rest:
        raise validation.invalid("after", "must be the `next` value of an earlier Get")
    return c.Get(call=call, name=message.name, limit=message.limit or paging.LIMIT, resume=resume)


def list_holds(message: pb.ListRequest, call: c.CallId, _context: RequestContext) -> c.ListHolds:
    after, resume = _start(message.after)
    return c.ListHolds(
        call=call,
        prefix=message.prefix,
        after=after,
        resume=resume,
        limit=message.limit or paging.LIMIT,
        owner=message.owner,
        mode=_one_of(_FILTERS, "mode", message.mode),
        with_waiters=message.with_waiters,
        token=message.token,
        names_only=message.names_only,
    )


def _start(after: str) -> tuple[str, tuple[int, ...]]:
    """Splits the `after` of a request into a lock name and the place within that lock, which may be empty."""
    found = _IN_LOCK.fullmatch(after)
    return (found[1], tuple(map(int, found.groups()[1:]))) if found else (after, ())


def check_token(message: pb.CheckTokenRequest, call: c.CallId, _context: RequestContext) -> c.CheckToken:
    return c.CheckToken(call=call, name=message.name, token=message.token)


def is_stale(message: pb.IsLockedRequest | pb.GetRequest | pb.ListRequest) -> bool:
    """Returns whether the request asks for a stale read from this node. Raises Refused if `consistency` is unknown."""
    return _one_of(_IS_STALE, "consistency", message.consistency)


# -- outcomes


def lock_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    """Builds the response to Lock, Convert or TakeOver."""
    match outcome:
        case o.Granted():
            fields: Fields = {
                "outcome": pb.GRANTED,
                "acquired": True,
                "token": outcome.token,
                "lease_remaining_ms": outcome.lease_remaining_ms,
                "waited_ms": outcome.waited_ms,
                "count": outcome.count,
                "clock_ms": clock_ms,
            }
            if outcome.run:
                fields["run"] = run(outcome.run)
            if outcome.wants:
                return {**fields, "granted": [want(each, outcome.slots) for each in outcome.wants]}
            return fields
        case o.Queued(position):
            return {"outcome": pb.QUEUED, "queue_position": position, "clock_ms": clock_ms}
        case o.HeldByOther(conflict):
            return {"outcome": pb.HELD_BY_OTHER, "clock_ms": clock_ms, **_conflict(conflict)}
        case o.TimedOut(conflict):
            return {"outcome": pb.TIMED_OUT, "clock_ms": clock_ms, **_conflict(conflict)}
        case o.Deadlock(cycle):
            return {"outcome": pb.DEADLOCK, "cycle": paging.fitting(map(_link, cycle)), "clock_ms": clock_ms}
        case o.UpgradeRefused(token):
            return {"outcome": pb.UPGRADE_REFUSED, "token": token, "clock_ms": clock_ms}
        case o.Lost(token):
            return {"outcome": pb.LOST, "token": token, "clock_ms": clock_ms}
        case o.Cancelled():
            return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
        case o.Done():
            return {"outcome": pb.DONE, "run": run(outcome.run), "clock_ms": clock_ms}
        case o.AttemptsExhausted():
            return {"outcome": pb.ATTEMPTS_EXHAUSTED, "run": run(outcome.run), "clock_ms": clock_ms}
        case o.TooFewSlots():
            return {"outcome": pb.TOO_FEW_SLOTS, "clock_ms": clock_ms}
        case o.HoldBusy():
            return {"outcome": pb.HOLD_BUSY, "clock_ms": clock_ms}
        case o.NotHeld():
            return {"outcome": pb.NOT_HELD, "clock_ms": clock_ms}
    raise AssertionError(f"a Lock cannot end as {outcome}")


def unlock_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    match outcome:
        case o.Released():
            fields = {"outcome": pb.RELEASED, "released": True, "count": outcome.count, "clock_ms": clock_ms}
            return {**fields, "run": run(outcome.run)} if outcome.run else fields
        case o.NotHeld(found):
            return {"outcome": pb.NOT_HELD, "holders": holders(found), "clock_ms": clock_ms}
        case o.Stopping():
            return {"outcome": pb.STOPPING, "told_to_stop": True, "clock_ms": clock_ms}
        case o.Confirmed() | o.Unconfirmed():
            how = {"may_run_ms": outcome.may_run_ms} if isinstance(outcome, o.Unconfirmed) else {"confirmed": True}
            return {"outcome": pb.RELEASED, "released": True, "told_to_stop": True, "clock_ms": clock_ms, **how}
        case o.Cancelled():
            return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
    raise AssertionError(f"an Unlock cannot end as {outcome}")


def cancel_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    match outcome:
        case o.Cancelled():
            return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
        case o.Granted(token):
            return {"outcome": pb.GRANTED, "token": token, "clock_ms": clock_ms}
        case o.Lost(token):
            return {"outcome": pb.LOST, "token": token, "clock_ms": clock_ms}
    raise AssertionError(f"a Cancel cannot end as {outcome}")


def ask_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    match outcome:
        case o.HoldAsked():
            return {"outcome": pb.ASKED, "asked": asked(outcome.asked), "clock_ms": clock_ms}
        case o.NotHeld():
            return {"outcome": pb.NOT_HELD, "clock_ms": clock_ms}
    raise AssertionError(f"an Ask cannot end as {outcome}")


def renew_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    match outcome:
        case o.Renewed(lease_remaining_ms):
            return {"outcome": pb.RENEWED, "lease_remaining_ms": lease_remaining_ms, "clock_ms": clock_ms}
        case o.NotHeld():
            return {"outcome": pb.NOT_HELD, "clock_ms": clock_ms}
    raise AssertionError(f"a Renew cannot end as {outcome}")


def open_session_response(outcome: o.Opened, clock_ms: int) -> Fields:
    return {
        "session_id": outcome.session,
        "lease_remaining_ms": outcome.lease_remaining_ms,
        "ttl_ms": outcome.ttl_ms,
        "clock_ms": clock_ms,
    }


def keep_alive_response(outcome: o.Kept, clock_ms: int) -> Fields:
    return {"lease_remaining_ms": outcome.lease_remaining_ms, "clock_ms": clock_ms, "taken": outcome.taken}


def close_session_response(_outcome: o.Closed, clock_ms: int) -> Fields:
    return {"clock_ms": clock_ms}


def is_locked_response(outcome: o.LockState, clock_ms: int) -> Fields:
    return {
        "is_locked": outcome.holders_count > 0,
        "holders": holders(outcome.holders),
        "holders_count": outcome.holders_count,
        "delayed_until_ms": outcome.delayed_until_ms,
        "clock_ms": clock_ms,
    }


def get_response(outcome: o.LockState, clock_ms: int) -> Fields:
    held, queued, rest = holders(outcome.holders), paging.fitting(map(waiter, outcome.waiters)), ""
    if outcome.has_more or len(held) < len(outcome.holders) or len(queued) < len(outcome.waiters):
        rest = _within("", place_after(outcome.holders[: len(held)], outcome.waiters[: len(queued)], outcome.resume))
    return {
        "holders": held,
        "waiters": queued,
        "next": rest,
        "holders_count": outcome.holders_count,
        "waiters_count": outcome.waiters_count,
        "size": outcome.size,
        "slots_held": outcome.slots_held,
        "slots_reserved": outcome.slots_reserved,
        "delayed_until_ms": outcome.delayed_until_ms,
        "clock_ms": clock_ms,
    }


def list_response(outcome: o.HoldPage, clock_ms: int) -> Fields:
    """Builds a page of the whole locks that fit. Only a lock that fills a page by itself is split."""
    if outcome.names:
        names = paging.fitting_names(outcome.names)
        last = outcome.next if len(names) == len(outcome.names) else names[-1]
        return {"names": names, "next": last, "clock_ms": clock_ms}
    held, queued = holders(outcome.holders), paging.fitting(map(waiter, outcome.waiters))
    holds, waits = outcome.holders[: len(held)], outcome.waiters[: len(queued)]
    last, is_split = outcome.next, outcome.has_more
    if left_out := _names(outcome.holders[len(held) :], outcome.waiters[len(queued) :]):
        first = min(left_out)
        last = max([name for name in _names(holds, waits) if name < first], default=first)
        is_split = last == first
        holds = holds[: bisect_right(holds, last, key=_NAME)]
        waits = waits[: bisect_right(waits, last, key=_NAME)]
    if is_split:
        own = holds[bisect_left(holds, last, key=_NAME) :], waits[bisect_left(waits, last, key=_NAME) :]
        last = _within(last, place_after(*own, outcome.resume))
    return {"holders": held[: len(holds)], "waiters": queued[: len(waits)], "next": last, "clock_ms": clock_ms}


def _within(name: str, place: tuple[int, ...]) -> str:
    """Returns a `next` that points into a lock. `_start()` parses it."""
    return f"{name}\x1f{'.'.join(map(str, place))}"


def _names(holds: Sequence[o.Holder], waits: Sequence[o.WaiterInfo]) -> list[str]:
    return [*map(_NAME, holds), *map(_NAME, waits)]


def check_token_response(outcome: o.TokenState, clock_ms: int) -> Fields:
    return {
        "is_current": outcome.is_current,
        "holders": holders(outcome.holders),
        "wanted": outcome.wanted,
        "asked": asked(outcome.asked),
        "clock_ms": clock_ms,
    }


# -- parts


def holders(found: Iterable[o.Holder]) -> list[pb.Holder]:
    """Converts as many holders of one lock as fit in a response."""
    return paging.fitting(map(_holder, found))


def _holder(holder: o.Holder) -> pb.Holder:
    """Converts a holder. Setting a field takes time even if it is empty, and most fields of most holders are."""
    message = pb.Holder(
        name=holder.name,
        token=holder.token,
        owner=holder.owner,
        acquired_ms=holder.acquired_ms,
        ttl_ms=holder.ttl_ms,
        lease_remaining_ms=holder.lease_remaining_ms,
        count=holder.count,
        names=holder.names,
    )
    if holder.mode is not c.Mode.EXCLUSIVE:
        message.mode, message.tree = mode_number(holder.mode), holder.tree
    if holder.session:
        message.session_id = holder.session
    if holder.agent:
        message.agent = holder.agent
    if holder.reason:
        message.reason = holder.reason
    if holder.metadata:
        message.metadata.update(holder.metadata)
    if holder.identity:
        message.identity = holder.identity
    if holder.slots:
        message.held_slots.extend(holder.slots.held)
        message.slots = holder.slots.limit
    if holder.run_key:
        message.key, message.run_attempt = holder.run_key, holder.run_attempt
    if holder.in_use:
        message.in_use = True
    if holder.asked or holder.stop:
        message.MergeFrom(pb.Holder(asked=asked(holder.asked), stopping=asked(holder.stop)))
    return message


def waiter(waiter: o.WaiterInfo) -> pb.Waiter:
    return pb.Waiter(
        name=waiter.name,
        mode=mode_number(waiter.mode),
        position=waiter.position,
        owner=waiter.owner,
        session_id=waiter.session,
        agent=waiter.agent,
        since_ms=waiter.since_ms,
        until_ms=waiter.until_ms,
        reason=waiter.reason,
        metadata=dict(waiter.metadata),
        identity=waiter.identity,
        tree=waiter.tree,
        take=waiter.slots.take if waiter.slots else 0,
        slots=waiter.slots.limit if waiter.slots else 0,
        arrival=waiter.arrival,
        passes=waiter.passes,
        key=waiter.run_key,
        offered_to_node=waiter.offered_to_node,
    )


def asked(found: Asked | Stop | None) -> Fields | None:
    if found is None:
        return None
    return {"reason": found.reason, "by": found.by, "by_identity": found.by_identity, "since_ms": found.since_ms}


def run(found: Run | None) -> Fields | None:
    if found is None:
        return None
    return {
        "name": found.name,
        "key": found.key,
        "succeeded": found.succeeded,
        "held": found.is_held,
        "attempts": found.attempts,
        "token": found.token,
        "owner": found.owner,
        "identity": found.identity,
        "began_unix_ms": found.began_unix_ms,
        "ended_unix_ms": found.ended_unix_ms,
        "expires_ms": found.until_ms,
        "keep_ms": found.keep_ms,
        "period_ms": found.period_ms,
        "schedule": found.schedule,
        "failure": found.failure.value if found.failure else 0,
        "failure_code": found.failure_code,
        "is_final": found.is_final,
        "next_due_unix_ms": found.next_due_unix_ms,
        "cancelled": intervention(found.cancelled),
        "paused": intervention(found.paused),
        "max_attempts": found.max_attempts,
        "state": f"RUN_{run_state(found).name}",
    }


def intervention(found: Intervention | None) -> Fields | None:
    if found is None:
        return None
    return {
        "reason": found.reason,
        "by": found.by,
        "by_identity": found.by_identity,
        "since_unix_ms": found.since_unix_ms,
        "until_unix_ms": found.until_unix_ms,
    }


def want(found: c.Want, slots: tuple[c.Slots, ...]) -> Fields:
    """Converts one lock of a hold or waiter into the fields of a Want. `slots` has the slots of all its semaphores."""
    name, mode = found
    fields: Fields = {"name": name, "mode": mode_number(mode)}
    if mode in TREE_MODES:
        fields["tree"] = name
    elif slots and (taken := slots_of(slots, name)):
        fields |= {"take": taken.take, "slots": taken.limit, "held_slots": taken.held}
    return fields


def event(found: o.Event, may_see: Callable[[str], bool], watched: str) -> Fields:
    """Converts a lock event into message fields, leaving out the lock names that the watcher may not see.

    A tree lock above the `watched` prefix appears under that prefix. A client that watches one lock compares names, and
    so learns of the tree even if it predates tree locks.
    """
    wants = [want(each, found.slots) for each in found.wants]
    for each in wants:
        if "tree" in each and watched.startswith(each["tree"]):
            each["name"] = watched
    return {
        "revision": found.revision,
        "kind": EVENT_KINDS[found.kind],
        "wants": [each for each in wants if may_see(each["name"])],
        "clock_ms": found.clock_ms,
        "token": found.token,
        "owner": found.owner,
        "session_id": found.session,
        "reason": found.reason,
        "by": found.by,
        "by_identity": found.by_identity,
        "by_credential": found.by_credential,
        "replaces": found.replaces,
        "replaced_by": found.replaced_by,
        "key": found.run_key,
        "pause_ms": found.pause_ms,
    }


def mode_number(mode: c.Mode) -> pb.Mode:
    """Returns the mode for a response. The API reports every mode as either EXCLUSIVE or SHARED."""
    return pb.EXCLUSIVE if mode in EXCLUSIVE_MODES else pb.SHARED


def _conflict(conflict: o.Conflict) -> Fields:
    return {
        "holders": holders(conflict.holders),
        "waiters": conflict.waiters,
        "delayed_until_ms": conflict.delayed_until_ms,
    }


def _link(link: CycleLink) -> pb.CycleLink:
    return pb.CycleLink(owner=link.owner, session_id=link.session, agent=link.agent, name=link.name)
