"""What both drivers know of gRPC: how channels are set up and replaced, and what became of a call that failed."""

import os
from collections import deque
from collections.abc import Callable
from typing import Any

os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "1")

import grpc as grpc  # reads that when it is loaded; others take it from here

from lockd_client._config.credentials import Credentials, Pem
from lockd_client._config.endpoints import has_name
from lockd_client._core.retry import RECONNECT, Failure
from lockd_client.clock import now

ANSWER_BYTES_MAX = 16 * 1024 * 1024
RESOLVE_AGAIN_S = 1.0  # between two look-ups of the name of a node that cannot be reached
GIVE_UP_AFTER_S = (
    2.0  # how long a node is asked again that closes connections while they are opened: it may be starting
)

OPTIONS = (
    ("grpc.enable_http_proxy", 0),  # nodes are reached directly, whatever http_proxy says
    ("grpc.use_local_subchannel_pool", 1),  # a client's connections, and their backoff, are its own
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 2000),  # in truth how long one attempt to connect may take
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.max_receive_message_length", ANSWER_BYTES_MAX),
    ("grpc.keepalive_time_ms", 5000),  # a connection with a call in flight that is quiet for so long is asked
    ("grpc.http2.ping_timeout_ms", 5000),  # and breaks when nothing has come back by then
    ("grpc.keepalive_timeout_ms", 5000),  # counts only beside the one above, which is 60 s by default
    ("grpc.http2.max_pings_without_data", 0),  # as often as that takes: a watch may hear and say nothing for days
)

# How gRPC begins to say that a call found no connection to leave by. Of calls on a channel that was connected before,
# nothing else tells. A wording that is not listed counts as sent.
_NEVER_SENT = (
    "failed to connect to all addresses",
    "connections to all backends failing",
    "errors resolving",
    "DNS resolution failed",
)

# What it says then of TLS (grpcio 1.73.1 and 1.85.1), and what to do about it. The first that fits.
_HANDSHAKES = (
    ("WRONG_VERSION_NUMBER", "the node does not use TLS on this port: omit cacert, or check the port"),
    ("Hostname Verification", "its certificate is for another name or address: check the endpoint's host"),
    ("is not in peer certificate", "its certificate is for another name or address: check the endpoint's host"),
    ("certificate has expired", "its certificate has expired: renew it"),
    ("not yet valid", "its certificate is not valid yet: check the clocks"),
    ("CERTIFICATE_VERIFY_FAILED", "its certificate was not issued by a trusted CA: check cacert"),
    ("Failed to create security handshaker", "cacert, cert or key is unusable: check these files"),
    ("handshake failed", "check cacert, cert and key"),
)
# A node that asks for TLS, or for a certificate that it does not get, closes the connection and says no more.
_CLOSED = ("Socket closed", "Connection reset by peer")
_HTTP = ("Failed parsing HTTP/2", "Trying to connect an http1.x server", "missing selected ALPN property")
"""Fragments of gRPC's errors for a server that speaks only HTTP/1.1, without and with TLS."""

HTTP_PORT = "That is an HTTP port. Clients use the gRPC port (2080 by default)."


# What grpc.aio says of a stream that ended while it was written to, in place of the word by which it ended.
_STATUS_LOST = "Internal error from Core"


def for_cluster(metadata: Any, cluster_id: str) -> Any:
    """Return a call's metadata with the ID of the cluster that the call is meant for. Other nodes refuse such a call.

    gRPC reconnects by itself, so only the stream that a node's ID was read from is certain to reach that node.
    """
    return (*(metadata or ()), ("lockd-cluster-id", cluster_id)) if cluster_id else metadata


def failure_of(endpoint: str, error: Any, pem: Pem | None) -> Failure:
    """error: a grpc.RpcError, of either API. pem: what the connection was opened with.

    What the blocking API raises is the call itself. With its traceback, whose frames hold the call, it would be garbage
    that only a collection finds: the one at the interpreter's end, where the call's finalizer waits for ever for a
    thread of gRPC's that has gone.
    """
    error.__traceback__ = None
    code, details = error.code(), error.details() or ""
    reason = next((str(value) for key, value in error.trailing_metadata() or () if key == "lockd-reason"), "")
    if code is grpc.StatusCode.DEADLINE_EXCEEDED and not reason:
        details = "no answer in time"
    if code is grpc.StatusCode.UNAVAILABLE and not reason and details.startswith(_NEVER_SENT):
        return _never_sent(endpoint, details, pem)
    return Failure(endpoint=endpoint, code=code.name, reason=reason, details=details)


def _never_sent(endpoint: str, details: str, pem: Pem | None) -> Failure:
    give_up_after = float("inf")
    remedy = next((remedy for word, remedy in _HANDSHAKES if word in details), "") if pem is not None else ""
    if any(word in details for word in _HTTP):
        give_up_after, details = GIVE_UP_AFTER_S, HTTP_PORT
    elif remedy:
        give_up_after, details = 0.0, f"TLS handshake failed: {remedy} ({details.rpartition('last error: ')[2]})"
    elif any(word in details for word in _CLOSED):
        give_up_after = GIVE_UP_AFTER_S
        if pem is None:
            details = f"the node closed the connection immediately: if it requires TLS, set cacert ({details})"
        elif pem.cert is None:
            details = f"TLS handshake failed: if the node requires a client certificate, set cert and key ({details})"
        else:
            details = f"TLS handshake failed: the node may not accept this client's certificate: check cert ({details})"
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details=details, sent=False, patience=give_up_after)


def restore_lost_status(failure: Failure) -> Failure:
    """Of a stream of grpc.aio. The word that was lost may have asked for another connection. If it was another one,
    the node says it again there.
    """
    if failure.code != "INTERNAL" or failure.reason or failure.details != _STATUS_LOST:
        return failure
    return Failure(endpoint=failure.endpoint, code="UNAVAILABLE", reason=RECONNECT, details="the node ended the stream")


def ended(endpoint: str) -> Failure:
    """The failure of a stream that the node ended without an error."""
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details="the node ended the stream")


def closed(endpoint: str, *, sent: bool = False) -> Failure:
    """The failure of a call whose channel was closed here. sent: whether the call may have left before."""
    return Failure(endpoint=endpoint, code="CANCELLED", details="the client closed the connection", sent=sent)


def failed_to_start(endpoint: str, error: ValueError | RuntimeError) -> Failure:
    """Of a call. ValueError: what gRPC raises for a closed channel. RuntimeError: no further thread was to be had, and
    for want of it gRPC may never read from this channel.
    """
    if isinstance(error, ValueError):
        return closed(endpoint)
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details=str(error), is_unusable=True)


def _leak(channel: Any) -> None:
    """To close it, and so to finalize it, would wait for ever for the thread that is not there; at the interpreter's
    end, too, from which no list would keep it.
    """
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(channel))


class PooledChannel:
    """A channel to a node. calls: how many are in flight on it. made: when. was_heard: whether the node has ever
    answered by it; set by whoever reads an answer.
    """

    __slots__ = ("calls", "channel", "created", "endpoint", "has_responded", "pem")

    def __init__(self, endpoint: str, channel: Any, pem: Pem | None) -> None:
        self.endpoint = endpoint
        self.channel = channel
        self.pem = pem
        self.created = now()
        self.calls = 0
        self.has_responded = False

    def may_have_moved(self, failure: Failure) -> bool:
        """Whether the node's name may lead to another address by now. A channel keeps the address that it found for
        30 s, and may wait for two minutes after it found none. Another channel looks the name up again.
        """
        is_unreachable = failure.code == "UNAVAILABLE" and not failure.sent
        return is_unreachable and now() - self.created >= RESOLVE_AGAIN_S and has_name(self.endpoint)


class Channels:
    """A client's channels: one to each node for new calls, and those that only carry to its end what is in flight on
    them, since closing a channel ends its calls. Not thread-safe but for left(). has_changed: whether take_idle() may
    find anything.
    """

    def __init__(self, credentials: Credentials, make: Callable[[str, Pem | None], Any]) -> None:
        """make: a channel to an endpoint."""
        self._credentials = credentials
        self._make = make
        self._current: dict[str, PooledChannel] = {}
        self._retired: list[PooledChannel] = []
        self._released: deque[PooledChannel] = deque()
        self.has_changed = False

    def acquire(self, endpoint: str) -> PooledChannel:
        """The channel for one call. Call left() when that call has ended."""
        pooled = self._current.get(endpoint)
        if pooled is None or pooled.pem is not self._credentials.pem:
            if pooled is not None:
                self._retire(pooled)
            pem = self._credentials.pem
            pooled = self._current[endpoint] = PooledChannel(endpoint, self._make(endpoint, pem), pem)
        pooled.calls += 1
        return pooled

    def release(self, pooled: PooledChannel) -> None:
        """May be called by any thread, at any moment: by one that collects garbage too."""
        self._released.append(pooled)
        self.has_changed = True

    def record_failure(self, pooled: PooledChannel, failure: Failure) -> None:
        """A call on it ended so. No further one goes that way if the node wants another connection, if this one is of
        no use, or if the node may be at another address.
        """
        pooled.has_responded |= failure.from_node
        is_over = failure.reason == RECONNECT or failure.is_unusable or pooled.may_have_moved(failure)
        if is_over and self._current.get(pooled.endpoint) is pooled:
            del self._current[pooled.endpoint]
            if failure.is_unusable:
                _leak(pooled.channel)
            else:
                self._retire(pooled)

    def replace(self, endpoint: str) -> None:
        """The connection went silent: what is begun from now on goes there by another one.

        A channel that has not been connected yet is kept, and gRPC says when that fails. It may still look the name
        up, which takes seconds if a name server is down. Another one would begin with that anew, each time.
        """
        pooled = self._current.get(endpoint)
        if pooled is not None and pooled.has_responded:
            del self._current[endpoint]
            self._retire(pooled)

    def _retire(self, pooled: PooledChannel) -> None:
        self._retired.append(pooled)
        self.has_changed = True

    def take_idle(self) -> list[Any]:
        """Takes the channels that are not needed any more. The caller closes them."""
        self.has_changed = False
        while self._released:
            self._released.popleft().calls -= 1
        if not self._retired:
            return []
        idle = [pooled for pooled in self._retired if not pooled.calls]
        self._retired = [pooled for pooled in self._retired if pooled.calls]
        return [pooled.channel for pooled in idle]

    def take_all(self) -> list[Any]:
        every = [*self._current.values(), *self._retired]
        self._current.clear()
        self._retired.clear()
        return [pooled.channel for pooled in every]


def make(api: Any, endpoint: str, pem: Pem | None) -> Any:
    """A channel. api: grpc, or grpc.aio."""
    if pem is None:
        return api.insecure_channel(endpoint, options=OPTIONS)
    credentials = grpc.ssl_channel_credentials(pem.cacert, pem.key, pem.cert)
    return api.secure_channel(endpoint, credentials, options=OPTIONS)
