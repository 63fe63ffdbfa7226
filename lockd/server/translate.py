"""Public messages <-> machine values. Pure.

An answer is made as a dict of the response's fields, zeros left out: protobuf fills a message from it, also where the
message is part of another, without an object in between.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from lockd.access.refusal import Reason, Refused
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd_client.proto import lockd_pb2 as pb

from . import pages
from .ids import Asker, key, request

LIST_PAGE = 100

Value = TypeVar("Value")
Fields = dict[str, Any]

_MODES = (c.Mode.EXCLUSIVE, c.Mode.SHARED)
_ROLES = {pb.READ: c.Role.READ, pb.LOCK: c.Role.LOCK, pb.ADMIN: c.Role.ADMIN}
_KINDS: dict[int, c.Kind] = {pb.CLIENT: c.Kind.CLIENT, pb.RESOURCE: c.Kind.RESOURCE}
_FILTERS = (None, c.Mode.EXCLUSIVE, c.Mode.SHARED)
_IS_STALE = (False, True)

EVENT_KINDS = {
    o.What.GRANTED: pb.EVENT_GRANTED,
    o.What.RELEASED: pb.EVENT_RELEASED,
    o.What.EXPIRED: pb.EVENT_EXPIRED,
    o.What.BROKEN: pb.EVENT_BROKEN,
    o.What.WAITING: pb.EVENT_WAITING,
    o.What.LEFT: pb.EVENT_LEFT,
    o.What.DELAY_ENDED: pb.EVENT_DELAY_ENDED,
}


# -- commands


def acquire(message: pb.LockRequest, call: c.Call, asker: Asker) -> c.Acquire:
    """Raises Refused."""
    return c.Acquire(
        call=call,
        request=request(message, call, asker),
        wants=_wants(message),
        attempt=message.attempt,
        session=message.session_id,
        agent=message.agent,
        ttl_ms=message.ttl_ms,
        wait_ms=message.wait_ms,
        lock_delay_ms=message.lock_delay_ms,
        reentrant=message.reentrant,
        owner=message.owner,
        reason=message.reason,
        metadata=tuple(sorted(message.metadata.items())) if message.metadata else (),
    )


def _wants(message: pb.LockRequest) -> tuple[c.Want, ...]:
    wants = message.wants
    if not wants:
        mode = message.mode
        return (c.made(c.Want, (message.name, _one_of(_MODES, "mode", mode) if mode else _MODES[0])),)
    if message.name or message.mode:
        raise Refused(Reason.INVALID_ARGUMENT, "wants stands beside name and mode; a request has one of them")
    return tuple([c.Want(want.name, _one_of(_MODES, "mode", want.mode)) for want in wants])


def _one_of(values: Sequence[Value], field: str, number: int) -> Value:
    """What a number of an enum stands for. Any number may come."""
    if not 0 <= number < len(values):
        raise Refused(Reason.INVALID_ARGUMENT, f"{field} is {number}; it takes 0 to {len(values) - 1}")
    return values[number]


def release(message: pb.UnlockRequest, call: c.Call, asker: Asker) -> c.Release:
    """Raises Refused."""
    return c.Release(
        call=call,
        request=request(message, call, asker),
        token=message.token,
        name=message.name,
        session=message.session_id,
        agent=message.agent,
        force=message.force,
        reason=message.reason,
        owner=message.owner,
        credential=asker.credential if message.force else "",
    )


def open_session(message: pb.OpenSessionRequest, call: c.Call, asker: Asker) -> c.OpenSession:
    """Raises Refused."""
    return c.OpenSession(call=call, request=request(message, call, asker), ttl_ms=message.ttl_ms, owner=message.owner)


def cancel(message: pb.CancelRequest, call: c.Call, asker: Asker) -> c.Cancel:
    """Raises Refused."""
    return c.Cancel(call=call, key=key(message.request, asker.identity))


def keep_alive(message: pb.KeepAliveRequest, call: c.Call, asker: Asker) -> c.KeepAlive:
    return c.KeepAlive(call=call, caller=asker.identity, session=message.session_id)


def close_session(message: pb.CloseSessionRequest, call: c.Call, asker: Asker) -> c.CloseSession:
    return c.CloseSession(call=call, caller=asker.identity, session=message.session_id)


def renew(message: pb.RenewRequest, call: c.Call, asker: Asker) -> c.Renew:
    return c.Renew(call=call, caller=asker.identity, token=message.token, ttl_ms=message.ttl_ms)


def is_locked(message: pb.IsLockedRequest, call: c.Call, _asker: Asker) -> c.IsLocked:
    return c.IsLocked(call=call, name=message.name)


def get(message: pb.GetRequest, call: c.Call, _asker: Asker) -> c.Get:
    return c.Get(call=call, name=message.name, limit=message.limit or LIST_PAGE)


def list_holds(message: pb.ListRequest, call: c.Call, _asker: Asker) -> c.ListHolds:
    """Raises Refused."""
    return c.ListHolds(
        call=call,
        prefix=message.prefix,
        after=message.after,
        limit=message.limit or LIST_PAGE,
        owner=message.owner,
        mode=_one_of(_FILTERS, "mode", message.mode),
        with_waiters=message.with_waiters,
        token=message.token,
    )


def check_token(message: pb.CheckTokenRequest, call: c.Call, _asker: Asker) -> c.CheckToken:
    return c.CheckToken(call=call, name=message.name, token=message.token)


def create_token(message: pb.CreateTokenRequest, call: c.Call, asker: Asker) -> c.CreateCredential:
    """Raises Refused."""
    role = _ROLES.get(message.role)
    if role is None:
        raise Refused(Reason.INVALID_ARGUMENT, f"role is {message.role}; it takes 1 (READ), 2 (LOCK) or 3 (ADMIN)")
    return c.CreateCredential(
        call=call,
        request=request(message, call, asker),
        name=message.name,
        role=role,
        prefixes=tuple(message.prefixes),
        sha256=message.secret_sha256,
    )


def list_tokens(message: pb.ListTokensRequest, call: c.Call, _asker: Asker) -> c.ListCredentials:
    return c.ListCredentials(call=call, after=message.after, limit=message.limit or LIST_PAGE)


def revoke_token(message: pb.RevokeTokenRequest, call: c.Call, _asker: Asker) -> c.RevokeCredential:
    return c.RevokeCredential(call=call, id=message.token_id)


def register(message: pb.RegisterRequest, call: c.Call, _asker: Asker) -> c.Register:
    """Raises Refused."""
    return c.Register(call=call, kind=_kind(message.kind), name=message.name)


def unregister(message: pb.UnregisterRequest, call: c.Call, _asker: Asker) -> c.Unregister:
    """Raises Refused."""
    return c.Unregister(call=call, kind=_kind(message.kind), id=message.id)


def list_registered(message: pb.ListRegisteredRequest, call: c.Call, _asker: Asker) -> c.ListRegistered:
    """Raises Refused."""
    return c.ListRegistered(
        call=call,
        kind=_kind(message.kind),
        after=message.after,
        limit=message.limit or LIST_PAGE,
        name=message.name,
        id=message.id,
    )


def _kind(number: int) -> c.Kind:
    kind = _KINDS.get(number)
    if kind is None:
        raise Refused(Reason.INVALID_ARGUMENT, f"kind is {number}; it takes 1 (CLIENT) or 2 (RESOURCE)")
    return kind


def is_stale(message: pb.IsLockedRequest | pb.GetRequest | pb.ListRequest) -> bool:
    """Whether the node itself is to answer. Raises Refused."""
    return _one_of(_IS_STALE, "consistency", message.consistency)


# -- outcomes


def lock_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    if type(outcome) is o.Granted:  # quicker than a `case`
        return {
            "outcome": pb.GRANTED,
            "acquired": True,
            "token": outcome.token,
            "lease_remaining_ms": outcome.lease_remaining_ms,
            "waited_ms": outcome.waited_ms,
            "count": outcome.count,
            "clock_ms": clock_ms,
        }
    match outcome:
        case o.Queued(position):
            return {"outcome": pb.QUEUED, "queue_position": position, "clock_ms": clock_ms}
        case o.HeldByOther(conflict):
            return {"outcome": pb.HELD_BY_OTHER, "clock_ms": clock_ms, **_conflict(conflict)}
        case o.TimedOut(conflict):
            return {"outcome": pb.TIMED_OUT, "clock_ms": clock_ms, **_conflict(conflict)}
        case o.Deadlock(cycle):
            return {"outcome": pb.DEADLOCK, "cycle": [_link(link) for link in pages.cycle(cycle)], "clock_ms": clock_ms}
        case o.UpgradeRefused(token):
            return {"outcome": pb.UPGRADE_REFUSED, "token": token, "clock_ms": clock_ms}
        case o.Lost(token):
            return {"outcome": pb.LOST, "token": token, "clock_ms": clock_ms}
        case o.Cancelled():
            return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
    raise AssertionError(f"a Lock cannot end as {outcome}")


def unlock_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    if type(outcome) is o.Released:
        return {"outcome": pb.RELEASED, "released": True, "count": outcome.count, "clock_ms": clock_ms}
    match outcome:
        case o.NotHeld(found):
            return {"outcome": pb.NOT_HELD, "holders": holders(found), "clock_ms": clock_ms}
        case o.Cancelled():
            return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
    raise AssertionError(f"an Unlock cannot end as {outcome}")


def cancel_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    if isinstance(outcome, o.Cancelled):
        return {"outcome": pb.CANCELLED, "clock_ms": clock_ms}
    raise AssertionError(f"a Cancel cannot end as {outcome}")


def renew_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    match outcome:
        case o.Renewed(lease_remaining_ms):
            return {"outcome": pb.RENEWED, "lease_remaining_ms": lease_remaining_ms, "clock_ms": clock_ms}
        case o.NotHeld():
            return {"outcome": pb.NOT_HELD, "clock_ms": clock_ms}
    raise AssertionError(f"a Renew cannot end as {outcome}")


def open_session_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    """Raises Refused."""
    match outcome:
        case o.Opened(session, lease_remaining_ms, ttl_ms):
            return {
                "session_id": session,
                "lease_remaining_ms": lease_remaining_ms,
                "ttl_ms": ttl_ms,
                "clock_ms": clock_ms,
            }
        case o.Cancelled():
            raise Refused(Reason.CANCELLED)
    raise AssertionError(f"an OpenSession cannot end as {outcome}")


def keep_alive_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    if isinstance(outcome, o.Kept):
        return {"lease_remaining_ms": outcome.lease_remaining_ms, "clock_ms": clock_ms}
    raise AssertionError(f"a KeepAlive cannot end as {outcome}")


def close_session_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    if isinstance(outcome, o.Closed):
        return {"clock_ms": clock_ms}
    raise AssertionError(f"a CloseSession cannot end as {outcome}")


def is_locked_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.LockState)
    return {
        "is_locked": outcome.holders_count > 0,
        "holders": holders(outcome.holders),
        "delayed_until_ms": outcome.delayed_until_ms,
        "clock_ms": clock_ms,
    }


def get_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.LockState)
    return {
        "holders": holders(outcome.holders),
        "waiters": waiters(outcome.waiters),
        "holders_count": outcome.holders_count,
        "waiters_count": outcome.waiters_count,
        "delayed_until_ms": outcome.delayed_until_ms,
        "clock_ms": clock_ms,
    }


def list_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Page)
    page = pages.page(outcome)
    return {
        "holders": [_holder(holder) for holder in page.holders],
        "waiters": [_waiter(waiter) for waiter in page.waiters],
        "next": page.next,
        "clock_ms": clock_ms,
    }


def check_token_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.TokenState)
    return {"is_current": outcome.is_current, "holders": holders(outcome.holders), "clock_ms": clock_ms}


def create_token_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    """Raises Refused."""
    match outcome:
        case o.CredentialCreated(id):
            return {"token_id": id, "clock_ms": clock_ms}
        case o.Cancelled():
            raise Refused(Reason.CANCELLED)
    raise AssertionError(f"a CreateToken cannot end as {outcome}")


def list_tokens_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Credentials)
    page = pages.credentials(outcome)
    tokens = [
        {
            "token_id": each.id,
            "name": each.name,
            "role": each.role.value,
            "prefixes": each.prefixes,
            "created_ms": each.created_ms,
            "created_by": each.created_by,
        }
        for each in page.shown
    ]
    return {"tokens": tokens, "next": page.next, "clock_ms": clock_ms}


def revoke_token_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.CredentialRevoked)
    return {"revoked": outcome.found, "clock_ms": clock_ms}


def register_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Registered)
    ((id, _),) = outcome.entries
    return {"id": id, "clock_ms": clock_ms}


def unregister_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Unregistered)
    return {"removed": outcome.found and not outcome.in_use, "in_use": outcome.in_use, "clock_ms": clock_ms}


def list_registered_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Registered)
    page = pages.registered(outcome)
    entries = [{"id": id, "name": name} for id, name in page.entries]
    return {"entries": entries, "next": page.next, "clock_ms": clock_ms}


# -- parts


def holders(found: Iterable[o.Holder]) -> list[Fields]:
    """Of one lock."""
    return [_holder(holder) for holder in pages.of_one_lock(found)]


def waiters(found: Iterable[o.Waiting]) -> list[Fields]:
    """Of one lock."""
    return [_waiter(waiter) for waiter in pages.of_one_lock(found)]


def _holder(holder: o.Holder) -> Fields:
    return {
        "name": holder.name,
        "mode": mode_number(holder.mode),
        "token": holder.token,
        "owner": holder.owner,
        "session_id": holder.session,
        "agent": holder.agent,
        "acquired_ms": holder.acquired_ms,
        "ttl_ms": holder.ttl_ms,
        "lease_remaining_ms": holder.lease_remaining_ms,
        "reason": holder.reason,
        "metadata": dict(holder.metadata),
        "count": holder.count,
        "names": holder.names,
        "identity": holder.identity,
    }


def _waiter(waiter: o.Waiting) -> Fields:
    return {
        "name": waiter.name,
        "mode": mode_number(waiter.mode),
        "position": waiter.position,
        "owner": waiter.owner,
        "session_id": waiter.session,
        "agent": waiter.agent,
        "since_ms": waiter.since_ms,
        "until_ms": waiter.until_ms,
        "reason": waiter.reason,
        "metadata": dict(waiter.metadata),
        "identity": waiter.identity,
    }


def event(found: o.Event, sees: Callable[[str], bool]) -> Fields:
    """sees: whether the watcher may know of a name."""
    return {
        "revision": found.revision,
        "kind": EVENT_KINDS[found.what],
        "wants": [{"name": name, "mode": mode_number(mode)} for name, mode in found.wants if sees(name)],
        "clock_ms": found.clock_ms,
        "token": found.token,
        "owner": found.owner,
        "session_id": found.session,
        "reason": found.reason,
        "by": found.by,
        "by_identity": found.by_identity,
        "by_credential": found.by_credential,
    }


def mode_number(mode: c.Mode) -> pb.Mode:
    return pb.SHARED if mode is c.Mode.SHARED else pb.EXCLUSIVE


def _conflict(conflict: o.Conflict) -> Fields:
    return {
        "holders": holders(conflict.holders),
        "waiters": conflict.waiters,
        "delayed_until_ms": conflict.delayed_until_ms,
    }


def _link(link: o.Link) -> Fields:
    return {"owner": link.owner, "session_id": link.session, "agent": link.agent, "name": link.name}
