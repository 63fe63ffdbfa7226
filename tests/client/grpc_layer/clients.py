"""Gives the gRPC layer and grpcio's client the same interface, so that tests can compare them."""

import math
import ssl
import threading
from dataclasses import dataclass, field
from typing import Any

import grpc

from lockd_client._grpc import channel
from lockd_client._grpc.calls import GrpcCall, Metadata, Status
from tests.support.eventually import TIMEOUT_S, eventually

GRPCIO_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 * 1024 * 1024),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.min_reconnect_backoff_ms", round(1000 * TIMEOUT_S)),
)
"""The options of release 0.16, without the timeouts that a stall could use up."""


@dataclass
class Outcome:
    """What a caller learns from a unary call. `reason` is the trailer `lockd-reason`."""

    code: str
    response: bytes | None = field(default=None, repr=False)
    details: str = ""
    reason: str = ""


class LayerClient:
    """A channel of the gRPC layer, which the poller's thread serves."""

    def __init__(self, endpoint: str, context: ssl.SSLContext | None = None) -> None:
        self.mutex = threading.RLock()
        self.channel = channel.Channel(endpoint, self.mutex)
        if context is not None:
            with self.mutex:
                self.channel.use_tls(context)

    def start(
        self,
        method: str = "Echo",
        request: bytes | None = b"hello",
        *,
        timeout: float = math.inf,
        is_unary: bool = True,
        metadata: Metadata = (),
    ) -> GrpcCall:
        """Starts a call. Without a `request`, the test sends a stream of them."""
        call = GrpcCall(f"/test/{method}", metadata, deadline=vars(channel)["monotonic"]() + timeout, is_unary=is_unary)
        if request is not None:
            call.add_request(request, is_last=True)
        with self.mutex:
            self.channel.start(call)
        return call

    def has_ended(self, call: GrpcCall) -> bool:
        with self.mutex:  # A refused call has a status for a moment before it is repeated.
            return call.status is not None

    def status(self, call: GrpcCall) -> Status:
        """Waits for the end of a call."""
        eventually(lambda: self.has_ended(call), every_s=0.002)
        assert call.status is not None
        return call.status

    def outcome(self, call: GrpcCall) -> Outcome:
        status = self.status(call)
        if status.code == "OK":
            return Outcome("OK", call.responses[0])
        return Outcome(status.code, None, status.details, status.trailers.get(b"lockd-reason", b"").decode())

    def take(self, call: GrpcCall) -> bytes:
        """Waits for the next response of a streaming call."""
        eventually(lambda: call.responses, every_s=0.002)
        with self.mutex:
            return self.channel.take(call)

    def cancel(self, call: GrpcCall) -> None:
        with self.mutex:
            self.channel.cancel(call)

    def close(self) -> None:
        with self.mutex:
            self.channel.close()


class GrpcioClient:
    """A channel of grpcio. With `credentials`, it expects a certificate for `host`."""

    def __init__(self, endpoint: str, credentials: grpc.ChannelCredentials | None = None, host: str = "") -> None:
        if credentials is None:
            self.channel = grpc.insecure_channel(endpoint, GRPCIO_OPTIONS)
        else:
            options = (*GRPCIO_OPTIONS, ("grpc.ssl_target_name_override", host))
            self.channel = grpc.secure_channel(endpoint, credentials, options)

    def start(self, method: str = "Echo", request: bytes = b"hello", *, timeout: float | None = None) -> Any:
        send: Any = self.channel.unary_unary(f"/test/{method}")
        return send.future(request, timeout=timeout)

    def has_ended(self, call: Any) -> bool:
        return bool(call.done())

    def outcome(self, call: Any) -> Outcome:
        if call.cancelled():
            return Outcome("CANCELLED")
        if call.exception(TIMEOUT_S) is None:
            return Outcome("OK", call.result())
        reason = dict(call.trailing_metadata() or ()).get("lockd-reason", "")
        return Outcome(call.code().name, None, call.details(), reason)

    def cancel(self, call: Any) -> None:
        call.cancel()

    def close(self) -> None:
        self.channel.close()
