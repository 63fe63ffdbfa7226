"""Maps each unary RPC to its state machine command and its response. A stream's operations use the same table."""

from collections.abc import Callable
from dataclasses import dataclass
from dataclasses import field as set_later
from typing import Any

from google.protobuf.message import Message

from lockd.access.rules import RULES, Rule
from lockd.machine import commands as c
from lockd.machine.outcomes import Outcome
from lockd.server.services import registry, tokens, translate
from lockd.server.services.translate import Fields, RequestContext
from lockd_client.proto import lockd_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class Method:
    """Describes how one RPC is translated into a command, and how its outcome is translated into a response."""

    field: str = ""
    """The name of this RPC's field in a stream's Operation and Result messages. It is empty if streams
    do not carry it.
    """
    response: type[Message]
    command_type: type[c.Command]
    """The class of the command that the RPC becomes."""
    command: Callable[[Any, c.CallId, RequestContext], c.Command]
    """The function that builds the command from the request. It raises Refused if the request is malformed."""
    encode: Callable[[Outcome, int], Fields]
    may_be_stale: bool = False
    """True if the request has a `consistency` field, with which the caller can ask for a stale read."""
    rule: Rule = set_later(init=False)
    """The access rule of the RPC's command."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "rule", RULES[self.command_type])


METHODS = {
    "Lock": Method(
        field="lock",
        response=pb.LockResponse,
        command_type=c.Acquire,
        command=translate.acquire,
        encode=translate.lock_response,
    ),
    "Unlock": Method(
        field="unlock",
        response=pb.UnlockResponse,
        command_type=c.Release,
        command=translate.release,
        encode=translate.unlock_response,
    ),
    "Cancel": Method(
        field="cancel",
        response=pb.CancelResponse,
        command_type=c.Cancel,
        command=translate.cancel,
        encode=translate.cancel_response,
    ),
    "IsLocked": Method(
        field="is_locked",
        response=pb.IsLockedResponse,
        command_type=c.IsLocked,
        command=translate.is_locked,
        encode=translate.is_locked_response,
        may_be_stale=True,
    ),
    "Get": Method(
        field="get",
        response=pb.GetResponse,
        command_type=c.Get,
        command=translate.get,
        encode=translate.get_response,
        may_be_stale=True,
    ),
    "List": Method(
        field="list",
        response=pb.ListResponse,
        command_type=c.ListHolds,
        command=translate.list_holds,
        encode=translate.list_response,
        may_be_stale=True,
    ),
    "Renew": Method(
        field="renew",
        response=pb.RenewResponse,
        command_type=c.Renew,
        command=translate.renew,
        encode=translate.renew_response,
    ),
    "CheckToken": Method(
        field="check_token",
        response=pb.CheckTokenResponse,
        command_type=c.CheckToken,
        command=translate.check_token,
        encode=translate.check_token_response,
    ),
    "Convert": Method(
        field="convert",
        response=pb.LockResponse,
        command_type=c.Convert,
        command=translate.convert,
        encode=translate.lock_response,
    ),
    "TakeOver": Method(
        field="take_over",
        response=pb.LockResponse,
        command_type=c.TakeOver,
        command=translate.take_over,
        encode=translate.lock_response,
    ),
    "Ask": Method(
        field="ask",
        response=pb.AskResponse,
        command_type=c.Ask,
        command=translate.ask,
        encode=translate.ask_response,
    ),
    "OpenSession": Method(
        field="open_session",
        response=pb.OpenSessionResponse,
        command_type=c.OpenSession,
        command=translate.open_session,
        encode=translate.open_session_response,
    ),
    "KeepAlive": Method(
        field="keep_alive",
        response=pb.KeepAliveResponse,
        command_type=c.KeepAlive,
        command=translate.keep_alive,
        encode=translate.keep_alive_response,
    ),
    "CloseSession": Method(
        field="close_session",
        response=pb.CloseSessionResponse,
        command_type=c.CloseSession,
        command=translate.close_session,
        encode=translate.close_session_response,
    ),
}

BY_FIELD = {method.field: method for method in METHODS.values()}
NAMES = {"status": "Status", **{method.field: name for name, method in METHODS.items()}}
"""This maps the field name of a stream operation to the name of the equivalent RPC."""

ACCESS_METHODS = {
    "CreateToken": Method(
        response=pb.CreateTokenResponse,
        command_type=c.CreateCredential,
        command=tokens.create_token,
        encode=tokens.create_token_response,
    ),
    "ListTokens": Method(
        response=pb.ListTokensResponse,
        command_type=c.ListCredentials,
        command=tokens.list_tokens,
        encode=tokens.list_tokens_response,
    ),
    "RevokeToken": Method(
        response=pb.RevokeTokenResponse,
        command_type=c.RevokeCredential,
        command=tokens.revoke_token,
        encode=tokens.revoke_token_response,
    ),
}
"""These are the RPCs of AccessService. They cannot be sent on a stream."""

REGISTRY_METHODS = {
    "Register": Method(
        response=pb.RegisterResponse,
        command_type=c.Register,
        command=registry.register,
        encode=registry.register_response,
    ),
    "Unregister": Method(
        response=pb.UnregisterResponse,
        command_type=c.Unregister,
        command=registry.unregister,
        encode=registry.unregister_response,
    ),
    "ListRegistered": Method(
        response=pb.ListRegisteredResponse,
        command_type=c.ListRegistered,
        command=registry.list_registered,
        encode=registry.list_registered_response,
    ),
}
"""These are the RPCs of RegistryService. They cannot be sent on a stream."""
