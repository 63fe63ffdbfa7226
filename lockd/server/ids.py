"""The request id of a public message -> the machine's. Pure."""

import hashlib
from typing import Any, get_args

from msgspec import Struct

from lockd.access import bounds
from lockd.access.own_ids import own_request
from lockd.machine import commands as c
from lockd.machine.marks import NOTHING
from lockd_client.proto import lockd_pb2 as pb

QuotaChange = pb.SetQuotaRequest | pb.RemoveQuotaRequest
Identified = pb.LockRequest | pb.UnlockRequest | pb.OpenSessionRequest | pb.CreateTokenRequest | QuotaChange

_DIGESTS = {
    kind: hashlib.blake2b(f"{kind.DESCRIPTOR.name}\n".encode(), digest_size=16) for kind in get_args(Identified)
}
"""How the digest of each kind of message begins."""


class Asker(Struct, frozen=True):
    """Who asks and when, as far as a command says it."""

    identity: str
    credential: str
    clock_ms: int
    """The cluster's clock, as this node has it."""


def request(message: Identified, call: c.Call, asker: Asker) -> c.Request:
    """What makes it act once: by the id that it brings, else by one that this node makes. Raises Refused."""
    id = message.request
    not_after_ms = id.not_after_ms
    if not not_after_ms and not message.HasField("request"):
        return own_request(call, asker.identity, asker.clock_ms)
    its_key, answered = key(id, asker.identity), None
    if its_key.id[:1] == c.CLIENT_ID:
        below, spans = id.answered_below, id.answered
        ranges = tuple([(span.first, span.last) for span in spans]) if spans else ()
        answered = c.Answered(below, ranges) if below or ranges else NOTHING
    return c.Request(its_key, asked(message), not_after_ms, answered)


def key(id: pb.RequestId, caller: str) -> c.Key:
    """Raises Refused."""
    free, client, sequence = id.id, id.client, id.sequence
    bounds.check_id(free, client, sequence)
    return c.Key(caller, c.CLIENT_ID + client + sequence.to_bytes(8) if client else c.FREE_ID + free)


def asked(message: Identified) -> bytes:
    """A digest of everything in the request but its id and the attempt: what a repeated id is compared by."""
    kind = type(message)
    plain: Any = kind()
    plain.CopyFrom(message)
    plain.ClearField("request")
    if kind is pb.LockRequest:
        plain.attempt = 0
    digest = _DIGESTS[kind].copy()
    digest.update(plain.SerializeToString(deterministic=True))
    return digest.digest()
