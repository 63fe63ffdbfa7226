"""Translates between the messages of AccessService and the state machine's commands and outcomes."""

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.server.services import paging
from lockd.server.services.translate import Fields, RequestContext, request
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb

_ROLES = {pb.READ: c.Role.READ, pb.LOCK: c.Role.LOCK, pb.ADMIN: c.Role.ADMIN}


def create_token(message: pb.CreateTokenRequest, call: c.CallId, context: RequestContext) -> c.CreateCredential:
    """Converts a CreateToken request into its command. Raises Refused if the role is unknown."""
    role = _ROLES.get(message.role)
    if role is None:
        raise Refused(Reason.INVALID_ARGUMENT, f"role is {message.role}; it must be 1 (READ), 2 (LOCK) or 3 (ADMIN)")
    return c.CreateCredential(
        call=call,
        request=request(message, call, context),
        name=message.name,
        role=role,
        prefixes=tuple(message.prefixes),
        sha256=message.secret_sha256,
    )


def list_tokens(message: pb.ListTokensRequest, call: c.CallId, _context: RequestContext) -> c.ListCredentials:
    return c.ListCredentials(call=call, after=message.after, limit=message.limit or paging.LIMIT)


def revoke_token(message: pb.RevokeTokenRequest, call: c.CallId, _context: RequestContext) -> c.RevokeCredential:
    return c.RevokeCredential(call=call, id=message.token_id)


def create_token_response(outcome: o.CredentialCreated, clock_ms: int) -> Fields:
    return {"token_id": outcome.id, "clock_ms": clock_ms}


def list_tokens_response(outcome: o.Credentials, clock_ms: int) -> Fields:
    page = paging.fitting(
        pb.AccessToken(
            token_id=each.id,
            name=each.name,
            role=each.role.name,
            prefixes=each.prefixes,
            created_ms=each.created_ms,
            created_by=each.created_by,
        )
        for each in outcome.entries
    )
    last = page[-1].token_id if len(page) < len(outcome.entries) else outcome.next
    return {"tokens": page, "next": last, "clock_ms": clock_ms}


def revoke_token_response(outcome: o.CredentialRevoked, clock_ms: int) -> Fields:
    return {"revoked": outcome.found, "clock_ms": clock_ms}
