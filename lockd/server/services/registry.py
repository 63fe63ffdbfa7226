"""Translates between the messages of RegistryService and the state machine's commands and outcomes."""

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.server.services import paging
from lockd.server.services.translate import Fields, RequestContext
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb

_KINDS: dict[int, c.RegistryKind] = {pb.CLIENT: c.RegistryKind.CLIENT, pb.RESOURCE: c.RegistryKind.RESOURCE}


def register(message: pb.RegisterRequest, call: c.CallId, _context: RequestContext) -> c.Register:
    return c.Register(call=call, kind=_kind(message.kind), name=message.name)


def unregister(message: pb.UnregisterRequest, call: c.CallId, _context: RequestContext) -> c.Unregister:
    return c.Unregister(call=call, kind=_kind(message.kind), id=message.id)


def list_registered(message: pb.ListRegisteredRequest, call: c.CallId, _context: RequestContext) -> c.ListRegistered:
    return c.ListRegistered(
        call=call,
        kind=_kind(message.kind),
        after=message.after,
        limit=message.limit or paging.LIMIT,
        name=message.name,
        id=message.id,
    )


def _kind(number: int) -> c.RegistryKind:
    """Converts a protobuf enum value to a kind of registry entry. Raises Refused if the value is unknown."""
    kind = _KINDS.get(number)
    if kind is None:
        raise Refused(Reason.INVALID_ARGUMENT, f"kind is {number}; it must be 1 (CLIENT) or 2 (RESOURCE)")
    return kind


def register_response(outcome: o.Registered, clock_ms: int) -> Fields:
    ((id, _),) = outcome.entries
    return {"id": id, "clock_ms": clock_ms}


def unregister_response(outcome: o.Unregistered, clock_ms: int) -> Fields:
    return {"removed": outcome.found and not outcome.in_use, "in_use": outcome.in_use, "clock_ms": clock_ms}


def list_registered_response(outcome: o.Registered, clock_ms: int) -> Fields:
    page = paging.fitting(pb.RegistryEntry(id=id, name=name) for id, name in outcome.entries)
    last = page[-1].id if len(page) < len(outcome.entries) else outcome.next
    return {"entries": page, "next": last, "clock_ms": clock_ms}
