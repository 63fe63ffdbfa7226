"""Implements the call behind `lockd grace`, which is not part of the public client."""

from lockd_client._core.retry import Repeat
from lockd_client._rpc.calls import Call
from lockd_client._rpc.methods import Method
from lockd_client.client import LockdClient
from lockd_client.proto import lockd_pb2

SHORTEN_GRACE = Method(
    "/lockd.v1.ClusterService/ShortenGrace", lockd_pb2.ShortenGraceRequest, lockd_pb2.ShortenGraceResponse
)


def shorten_grace(client: LockdClient, endpoint: str, remaining: float) -> float:
    """Asks the restored node to end its grace period within `remaining` seconds, and returns the seconds left."""
    return client._transport.ask(
        Call(
            method=SHORTEN_GRACE,
            message=SHORTEN_GRACE.request(remaining_ms=round(remaining * 1000)),
            decode=lambda answer, _: float(answer.remaining_ms / 1000),
            repeat=Repeat.READ,  # repeating the call is harmless
            endpoint=endpoint,
        )
    )
