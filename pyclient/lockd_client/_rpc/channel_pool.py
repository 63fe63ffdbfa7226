"""Starts a client's gRPC calls with its credentials, and translates their statuses to Failure values."""

import binascii
import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Self

from google.protobuf.message import DecodeError, Message

from lockd_client._config.endpoints import DEFAULT_PORT
from lockd_client._grpc.calls import Cause, GrpcCall, Metadata, Status
from lockd_client._grpc.channel import Channel
from lockd_client._grpc.tls import Pem
from lockd_client._rpc.credentials import WEAKNESSES, Credentials
from lockd_client._rpc.retry import RECONNECT, Failure
from lockd_client._runtime import greenlets, poller, process
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import defer_signals
from lockd_client.errors import ClientClosed
from lockd_client.proto.lockd_pb2 import ErrorDetail

GIVE_UP_AFTER_S = 2.0
"""A server that closes connections during the handshake is retried for this long, since it may be starting."""
TOLERATED_TIMEOUTS_MAX = 3
"""A connection that has replaced an unresponsive one is kept through at most this many timeouts of its own."""

CLUSTER_HEADER = "lockd-cluster-id"
HTTP_PORT = "That is an HTTP port. Clients use the gRPC port ({port} by default)."

_TLS_REMEDIES = {
    Cause.NOT_TLS: "the node does not use TLS on this port: omit cacert, or check the port",
    Cause.WRONG_NAME: "its certificate is for another name or address: check the endpoint's host",
    Cause.EXPIRED: "its certificate has expired: renew it",
    Cause.NOT_YET_VALID: "its certificate is not valid yet: check the clocks",
    Cause.UNTRUSTED: "its certificate was not issued by a trusted CA: check cacert",
    Cause.TLS_FAILED: "check cacert, cert and key, and the server's TLS versions and ciphers",
}
_IF_CLOSED = {
    Cause.CLOSED: "the node closed the connection immediately: if it requires TLS, set cacert",
    Cause.CLOSED_WITHOUT_CERTIFICATE: (
        "TLS handshake failed: if the node requires a client certificate, set cert and key"
    ),
    Cause.CLOSED_WITH_CERTIFICATE: (
        "TLS handshake failed: the node may not accept this client's certificate: check cert and its dates"
    ),
}
"""The advice for a node that closes a new connection. It never says that it requires TLS or a certificate."""

HANDSHAKE_CAUSES = frozenset(
    {*_TLS_REMEDIES, Cause.WEAK_CERTIFICATE, Cause.CLOSED_WITHOUT_CERTIFICATE, Cause.CLOSED_WITH_CERTIFICATE}
)
"""The causes with which a TLS handshake fails, so that a server is certainly running."""


class RpcError(Exception):
    """A call has ended with a failure."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(str(failure))
        self.failure = failure


class Rpc[ResponseT: Message]:
    """One call to one endpoint. Leaving its `with` block cancels it, which is safe even in a finalizer.

    Either set `call.on_change` and call `take()` from it, or read the call with `_sync/responses.py` or its asyncio
    counterpart. The callers of all methods must hold `mutex`.
    """

    def __init__(
        self, endpoint: str, channel: Channel, call: GrpcCall, response: type[ResponseT], credentials: Credentials
    ) -> None:
        self.endpoint = endpoint
        self.call = call
        self.credentials_version = credentials.version
        self._channel = channel
        self._response = response
        self._pem = credentials.pem

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.cancel_soon(self.call)

    def on_next_change(self, listener: Callable[[], object]) -> None:
        """Calls a function, with the mutex held, the next time that the call makes progress."""

        def once() -> None:
            self.call.on_change = None
            listener()

        self.call.on_change = once

    @property
    def mutex(self) -> Any:
        return self._channel.mutex

    @property
    def is_readable(self) -> bool:
        """Whether the call has ended, or has a streamed response. A unary response counts only with its status."""
        return self.call.status is not None or (bool(self.call.responses) and not self.call.is_unary)

    @property
    def is_writable(self) -> bool:
        """Whether the call is open, and its earlier requests have been written."""
        return self.call.status is None and self.call.is_writable

    def send(self, request: Message) -> None:
        self._channel.send(self.call, request.SerializeToString())

    def take(self) -> ResponseT | None:
        """Returns the next response, or None if there is none now. Raises RpcError if the call has failed instead."""
        call = self.call
        if call.responses and not (call.is_unary and (call.status is None or call.status.code != "OK")):
            try:
                return self._response.FromString(self._channel.take(call))
            except DecodeError:
                self._channel.cancel(call)
                call.status = Status("INTERNAL", f"the response is not a valid {self._response.DESCRIPTOR.name}")
        if call.status is None or call.status.code == "OK":
            return None
        failure = failure_of(self.endpoint, call.status, self._pem)
        if failure.reason == RECONNECT:
            self._channel.drain_connection_of(call)
        raise RpcError(failure)

    def cancel(self) -> None:
        self.call.on_change = None
        self._channel.cancel(self.call)


class ChannelPool:
    """A client's channels, one for each endpoint. Callers must hold `mutex`, unless a method says otherwise."""

    def __init__(self, credentials: Credentials, mutex: Any = None) -> None:
        self.credentials = credentials
        self.mutex = mutex or greenlets.threads().RLock()
        self.is_closed = False
        """Whether `open()` raises ClientClosed."""
        self._channels: dict[str, Channel] = {}
        # These count, for each endpoint, what has happened since the client last settled on a working node.
        self._timeouts = Counter[str]()  # of the current connection
        self._replacements = Counter[str]()

    def start[ResponseT: Message](
        self,
        endpoint: str,
        path: str,
        request: Message | None,
        response: type[ResponseT],
        *,
        is_unary: bool = False,
        timeout: float | None = None,
        metadata: Metadata | None = None,
        cluster_id: str = "",
        is_patient: bool = False,
    ) -> Rpc[ResponseT]:
        """Starts a call. Without a `request`, the caller sends a stream of them.

        `metadata` replaces the client's access token. With a `cluster_id`, nodes of other clusters reject the call. A
        channel reconnects by itself, so only the stream that a node's ID was read from is certain to reach that node.

        A caller that tries other nodes meanwhile sets `is_patient`, so that a slow handshake is not given up early.
        """
        headers = [*((self.credentials.metadata or ()) if metadata is None else metadata)]
        if cluster_id:
            headers.append((CLUSTER_HEADER, cluster_id))
        deadline = math.inf if timeout is None else monotonic() + timeout
        call = GrpcCall(path, headers, deadline=deadline, is_unary=is_unary)
        if request is not None:
            call.add_request(request.SerializeToString(), is_last=True)
        channel = self._channel_to(endpoint)
        if is_patient:
            channel.slow_handshakes = max(1, channel.slow_handshakes)
        channel.start(call)
        return Rpc(endpoint, channel, call, response, self.credentials)

    def open[ResponseT: Message](
        self, endpoint: str, path: str, request: Message, response: type[ResponseT], **options: Any
    ) -> Rpc[ResponseT]:
        """Reloads the credentials and starts a call, with the options of `start()`. This takes the mutex itself."""
        process.notice_fork()
        poller.prepare()
        rpc = None
        try:
            with defer_signals, self.mutex:
                if self.is_closed:
                    raise ClientClosed
                self.credentials.reload()
                rpc = self.start(endpoint, path, request, response, **options)
        except BaseException:
            if rpc is not None:  # A signal handler has raised.
                rpc.__exit__()
            raise
        return rpc

    def replace(self, endpoint: str) -> None:
        """Makes new calls to an unresponsive endpoint use a new connection.

        A connection that has never carried a response is kept until it fails by itself. It may still be waiting for a
        slow name server or handshake, which each new connection would start again.

        If new connections become unresponsive too, each is kept through one more timeout than the last. It may be
        stalled by the kernel's MTU probing, which every new connection would start again.
        """
        channel = self._channels.get(endpoint)
        if channel is None or not channel.has_responded:
            return
        self._timeouts[endpoint] += 1
        if self._timeouts[endpoint] > min(self._replacements[endpoint], TOLERATED_TIMEOUTS_MAX):
            self._timeouts[endpoint] = 0
            self._replacements[endpoint] += 1
            channel.reconnect()

    def keep_only(self, endpoint: str) -> None:
        """Disconnects from all other endpoints once their calls have ended, because this one works."""
        self._timeouts.clear()
        self._replacements.clear()
        for other, channel in self._channels.items():
            channel.slow_handshakes = 0
            if other != endpoint:
                channel.disconnect()

    def close(self) -> None:
        """Cancels all calls, and closes all connections. This takes the mutex itself."""
        with defer_signals, self.mutex:
            for channel in list(self._channels.values()):
                channel.close()

    def _channel_to(self, endpoint: str) -> Channel:
        channel = self._channels.get(endpoint)
        if channel is None:
            channel = self._channels[endpoint] = Channel(endpoint, self.mutex)
        if (pem := self.credentials.pem) is not None:
            channel.use_tls(pem.context)
        return channel


def failure_of(endpoint: str, status: Status, pem: Pem | None) -> Failure:
    """Converts a call's status to a Failure. `pem` has the TLS files that the call used."""
    reason = status.trailers.get(b"lockd-reason", b"").decode("ascii", "replace")
    details, cause, give_up_after = status.details, status.cause, math.inf
    if status.code == "DEADLINE_EXCEEDED" and not reason:
        details = "no answer in time"
    elif cause is Cause.NOT_HTTP2:
        details = HTTP_PORT.format(port=DEFAULT_PORT)
        give_up_after = GIVE_UP_AFTER_S
    elif cause is Cause.UNTRUSTED and details in WEAKNESSES:
        cause = Cause.WEAK_CERTIFICATE
        details = f"TLS handshake failed: its certificate {WEAKNESSES[details]} ({details})"
        give_up_after = 0.0
    elif cause in _TLS_REMEDIES:
        details = f"TLS handshake failed: {_TLS_REMEDIES[cause]} ({details})"
        give_up_after = 0.0
    elif cause is Cause.CLOSED:
        if pem is not None:
            cause = Cause.CLOSED_WITHOUT_CERTIFICATE if pem.cert is None else Cause.CLOSED_WITH_CERTIFICATE
        details = f"{_IF_CLOSED[cause]}. Otherwise the node may be full: check connections_max and its log ({details})"
        give_up_after = GIVE_UP_AFTER_S
    return Failure(
        endpoint=endpoint,
        code=status.code,
        reason=reason,
        details=details,
        detail=_sent_detail(status),
        cause=cause,
        sent=status.sent,
        give_up_after=give_up_after,
    )


def _sent_detail(status: Status) -> ErrorDetail:
    """Returns the detail in a call's trailers, or an empty one if it has no valid one."""
    try:  # gRPC sends binary metadata in base64, usually without the padding.
        return ErrorDetail.FromString(binascii.a2b_base64(status.trailers[b"lockd-detail-bin"] + b"=="))
    except KeyError, binascii.Error, DecodeError:
        return ErrorDetail()


def ended(endpoint: str) -> Failure:
    """Returns the failure for a stream that the node ended without an error."""
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details="the node ended the stream")
