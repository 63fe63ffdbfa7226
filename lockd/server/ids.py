"""The request id of a public message -> the machine's. Pure."""

import hashlib
from typing import Any, get_args

from msgspec import Struct

from lockd.access import bounds
from lockd.access.own_ids import own_request
from lockd.machine import commands as c
from lockd.machine.commands import made
from lockd.machine.marks import NOTHING
from lockd.machine.soundness import SEQUENCE_MAX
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
    client, sequence = id.client, id.sequence
    if len(client) != bounds.CLIENT_BYTES or not 0 < sequence <= SEQUENCE_MAX or id.id:
        return c.Request(key(id, asker.identity), asked(message), not_after_ms)
    below, spans, answered = id.answered_below, id.answered, NOTHING
    if below or spans:
        answered = c.Answered(below, tuple([(span.first, span.last) for span in spans[:]]) if spans else ())
    its_key = made(c.Key, (asker.identity, c.CLIENT_ID + client + sequence.to_bytes(8)))
    return made(c.Request, (its_key, asked(message), not_after_ms, answered))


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
    has_map = False  # the only thing whose order protobuf leaves open; to ask for an order takes time
    if kind is pb.LockRequest:
        plain.attempt, has_map = 0, bool(plain.metadata)
    digest = _DIGESTS[kind].copy()
    digest.update(plain.SerializeToString(deterministic=True) if has_map else plain.SerializeToString())
    return digest.digest()
