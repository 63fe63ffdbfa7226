"""Request ids for calls that have none: what this node sends again acts once."""

from msgspec.structs import replace

from lockd.machine import commands as c

OWN_ASKED = b"\x00"
"""In place of a digest: nobody can use the id for another request."""

NOT_AFTER_MS = 240_000
"""How long an id may be new, counted from the cluster's clock as this node has it."""


def own_request(call: c.Call, caller: str, clock_ms: int) -> c.Request:
    """caller: whose request it is. Nobody can guess its id: the node's life has a number by chance."""
    id = call.life.to_bytes(8, "big") + call.number.to_bytes(8, "big")
    return c.Request(c.Key(caller, c.FREE_ID + id), OWN_ASKED, clock_ms + NOT_AFTER_MS)


def has_own_id(command: c.Command) -> bool:
    request = c.request_of(command)
    return request is not None and request.asked == OWN_ASKED


def with_new_id(command: c.Command, call: c.Call, clock_ms: int) -> c.Command:
    """The same, under another call and id."""
    request = c.request_of(command)
    assert request is not None
    return replace(command, call=call, request=own_request(call, request.key.caller, clock_ms))
