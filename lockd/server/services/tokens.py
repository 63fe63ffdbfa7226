"""The messages of AccessService and RegistryService <-> machine values. Pure."""

from lockd.access.errors import Reason, Refused
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.server.services import paging
from lockd.server.services.translate import LIST_PAGE, Asker, Fields, request
from lockd_client.proto import lockd_pb2 as pb

_ROLES = {pb.READ: c.Role.READ, pb.LOCK: c.Role.LOCK, pb.ADMIN: c.Role.ADMIN}
_KINDS: dict[int, c.Kind] = {pb.CLIENT: c.Kind.CLIENT, pb.RESOURCE: c.Kind.RESOURCE}


# -- commands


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


# -- outcomes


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
    page = paging.credentials(outcome)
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
    page = paging.registered(outcome)
    entries = [{"id": id, "name": name} for id, name in page.entries]
    return {"entries": entries, "next": page.next, "clock_ms": clock_ms}
