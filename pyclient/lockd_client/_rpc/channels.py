"""Creates and replaces gRPC channels for both transports, and translates gRPC's errors to Failure values."""

import math
import os
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from typing import Any

os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "1")

import grpc as grpc  # reads the variable on import, so other modules import grpc from here

from lockd_client._config.endpoints import has_name
from lockd_client._rpc.credentials import Credentials, Pem
from lockd_client._rpc.retry import RECONNECT, Failure
from lockd_client.clock import now

HAS_FORK_SUPPORT = hasattr(os, "fork") and os.environ["GRPC_ENABLE_FORK_SUPPORT"].lower() not in ("0", "false", "no")
"""Whether gRPC prepares for forks, so that a child can use it."""
ANSWER_BYTES_MAX = 16 * 1024 * 1024
RESOLVE_AGAIN_S = 1.0
"""The minimum time between two DNS lookups of an unreachable node."""
GIVE_UP_AFTER_S = 2.0
"""A server that closes connections during the handshake is retried for this long, since it may be starting."""
CONNECT_TIMEOUTS_S = (2.0, 8.0, 16.0)
"""gRPC gives up a connection attempt after the first of these times, and after the next one if handshakes time out.

On a path that silently drops large packets, the kernel's MTU probing stalls a new connection for about three seconds in
each direction. No call waits longer because of this: it tries other nodes while the handshake goes on.
"""
TOLERATED_TIMEOUTS_MAX = 3
"""A connection that has replaced an unresponsive one is kept through at most this many timeouts of its own."""
RECONNECTS_WHILE_IDLE = tuple(map(int, grpc.__version__.split(".")[:2])) >= (1, 85)
"""Whether gRPC is known to reconnect without a call in flight. Older versions, such as 1.73, poll an idle blocking
channel so rarely that every TLS handshake times out."""

OPTIONS = (
    ("grpc.enable_http_proxy", 0),  # connect directly, whatever http_proxy says
    ("grpc.use_local_subchannel_pool", 1),  # clients do not share connections or backoff
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.client_idle_timeout_ms", 10_000),  # an unused channel disconnects, and stops reconnecting to a dead node
    ("grpc.max_receive_message_length", ANSWER_BYTES_MAX),
    ("grpc.http2.bdp_probe", 0),  # otherwise gRPC follows each renewal with a ping, to estimate the bandwidth
    ("grpc.http2.lookahead_bytes", 4 * 1024 * 1024),  # a fixed flow control window instead of an estimated one
    ("grpc.keepalive_time_ms", 5000),  # ping a busy connection after this much silence
    ("grpc.http2.ping_timeout_ms", 5000),  # and close it if the ping is not answered in this time
    ("grpc.keepalive_timeout_ms", 5000),  # has no effect without the option above (default 60 s)
    ("grpc.http2.max_pings_without_data", 0),  # no limit, because a watch may be idle for days
)

# gRPC's errors start with these words if a call found no connection. On a channel that was connected before, nothing
# else reveals that. A call with any other error counts as sent.
_NEVER_SENT = (
    "failed to connect to all addresses",
    "connections to all backends failing",
    "errors resolving",
    "DNS resolution failed",
)
# Fragments of gRPC's errors for an attempt that ended before its handshake, without a TCP connection.
_NO_CONNECTION = ("tcp handshaker shutdown", "Failed to connect to remote host", "resolving", "DNS resolution failed")

# Fragments of gRPC's TLS errors (in grpcio 1.73.1 and 1.85.1), each with a remedy. The first match applies.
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
# A node that is full, or requires TLS or a client certificate, closes the connection without an explanation.
_CLOSED = ("Socket closed", "Connection reset by peer")
_HTTP = ("Failed parsing HTTP/2", "Trying to connect an http1.x server", "missing selected ALPN property")
"""Fragments of gRPC's errors for a server that speaks only HTTP/1.1, without and with TLS."""

HTTP_PORT = "That is an HTTP port. Clients use the gRPC port (2080 by default)."


# grpc.aio reports this instead of the real status if a stream ends during a write.
_STATUS_LOST = "Internal error from Core"


def for_cluster(metadata: Any, cluster_id: str) -> Any:
    """Adds the intended cluster's ID to a call's metadata, so that nodes of other clusters reject the call.

    gRPC reconnects by itself, so only the stream that a node's ID was read from is certain to reach that node.
    """
    return (*(metadata or ()), ("lockd-cluster-id", cluster_id)) if cluster_id else metadata


def failure_of(endpoint: str, error: Any, pem: Pem | None) -> Failure:
    """Converts a `grpc.RpcError` from either API to a Failure. `pem` has the TLS files that the channel uses.

    This clears the error's traceback. In the blocking API the error is the call object itself, and the traceback's
    frames refer back to it. That cycle might survive until the interpreter exits, when the call's finalizer would wait
    forever for a gRPC thread that no longer exists.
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
    """Returns the failure of a call that found no connection, with a remedy if the cause is recognized."""
    give_up_after = math.inf
    remedy = next((remedy for word, remedy in _HANDSHAKES if word in details), "") if pem is not None else ""
    if any(word in details for word in _HTTP):
        give_up_after, details = GIVE_UP_AFTER_S, HTTP_PORT
    elif remedy:
        give_up_after, details = 0.0, f"TLS handshake failed: {remedy} ({details.rpartition('last error: ')[2]})"
    elif any(word in details for word in _CLOSED):
        give_up_after = GIVE_UP_AFTER_S
        if pem is None:
            remedy = "the node closed the connection immediately: if it requires TLS, set cacert"
        elif pem.cert is None:
            remedy = "TLS handshake failed: if the node requires a client certificate, set cert and key"
        else:
            remedy = "TLS handshake failed: the node may not accept this client's certificate: check cert and its dates"
        details = f"{remedy}. Otherwise the node may be full: check connections_max and its log ({details})"
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details=details, sent=False, give_up_after=give_up_after)


def restore_lost_status(failure: Failure) -> Failure:
    """Treats a stream whose status grpc.aio has lost as a request to reconnect.

    That may have been the real status. If it was another one, the node repeats it on the new connection.
    """
    if failure.code != "INTERNAL" or failure.reason or failure.details != _STATUS_LOST:
        return failure
    return Failure(endpoint=failure.endpoint, code="UNAVAILABLE", reason=RECONNECT, details="the node ended the stream")


async def read_responses(call: Any) -> AsyncIterator[Any]:
    """Yields the responses of a grpc.aio streaming call.

    The call's own iterator would put it into a reference cycle. That keeps its connection open until the next garbage
    collection, or until the node closes it as idle, which gRPC reports on stderr.
    """
    while (response := await call.read()) is not grpc.aio.EOF:
        yield response


def ended(endpoint: str) -> Failure:
    """Returns the failure for a stream that the node ended without an error."""
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details="the node ended the stream")


def closed(endpoint: str, *, sent: bool = False) -> Failure:
    """Returns the failure for a call whose channel the client closed. `sent` says whether it may have been sent."""
    return Failure(endpoint=endpoint, code="CANCELLED", details="the client closed the connection", sent=sent)


def failed_to_start(endpoint: str, error: ValueError | RuntimeError) -> Failure:
    """Returns the failure for a call that gRPC could not start.

    ValueError means that the channel was closed. RuntimeError means that no thread could be started, in which case gRPC
    may never read from this channel again.
    """
    if isinstance(error, ValueError):
        return closed(endpoint)
    return Failure(endpoint=endpoint, code="UNAVAILABLE", details=str(error), is_unusable=True)


def _leak(channel: Any) -> None:
    """Keeps a channel alive forever, because its finalizer would wait for a thread that was never started.

    A list would not be enough, since the interpreter frees it at exit.
    """
    import ctypes  # noqa: TID251  # Nothing else keeps an object from being freed at exit.

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(channel))


class PooledChannel:
    """A gRPC channel to one node, with the number of calls in flight on it.

    The code that reads a response sets `has_responded`.
    """

    def __init__(self, endpoint: str, channel: Any, pem: Pem | None, connect_s: float) -> None:
        self.endpoint = endpoint
        self.channel = channel
        self.pem = pem
        self.connect_s = connect_s
        self.created = now()
        self.calls = 0
        self.has_responded = False
        self.timeouts = 0  # how often it has been found unresponsive

    def has_slow_handshake(self, failure: Failure) -> bool:
        """Returns whether a failure suggests that the node accepted a connection, but the handshake timed out.

        gRPC's words for that vary between its versions, so this rules out the other causes instead.
        """
        is_unreachable = failure.code == "UNAVAILABLE" and not failure.sent
        is_explained = failure.give_up_after < math.inf or any(word in failure.details for word in _NO_CONNECTION)
        has_had_time = now() - self.created >= 0.9 * self.connect_s  # gRPC's clock is coarse.
        return is_unreachable and has_had_time and not is_explained

    def needs_replacing(self, failure: Failure) -> bool:
        """Returns whether a new channel may reach a node that this one cannot.

        A channel caches a host name's address for 30 s, and may wait two minutes after a failed lookup.
        """
        is_unreachable = failure.code == "UNAVAILABLE" and not failure.sent
        may_be_stuck = has_name(self.endpoint) or not RECONNECTS_WHILE_IDLE
        return is_unreachable and may_be_stuck and now() - self.created >= RESOLVE_AGAIN_S


class Channels:
    """A client's pool of gRPC channels, with one current channel for each node.

    Closing a channel would end its calls, so a replaced channel is kept until they have finished. `make` creates a
    channel with a connect timeout, and `has_changed` says whether `take_idle()` may find one to close. Only `release()`
    is thread-safe.
    """

    def __init__(self, credentials: Credentials, make: Callable[[str, Pem | None, float], Any]) -> None:
        self._credentials = credentials
        self._make = make
        self._current: dict[str, PooledChannel] = {}
        self._retired: list[PooledChannel] = []
        self._released: deque[PooledChannel] = deque()
        # These count, for each endpoint, what has happened since the client last settled on a working node.
        self._slow_handshakes = Counter[str]()
        self._replacements = Counter[str]()
        self.has_changed = False

    def acquire(self, endpoint: str) -> PooledChannel:
        """Returns the channel to an endpoint for one call. Call `release()` when that call has ended."""
        pooled = self._current.get(endpoint)
        if pooled is None or pooled.pem is not self._credentials.pem:
            if pooled is not None:
                self._retire(pooled)
            pem = self._credentials.pem
            connect_s = CONNECT_TIMEOUTS_S[min(self._slow_handshakes[endpoint], len(CONNECT_TIMEOUTS_S) - 1)]
            pooled = PooledChannel(endpoint, self._make(endpoint, pem, connect_s), pem, connect_s)
            self._current[endpoint] = pooled
        pooled.calls += 1
        return pooled

    def release(self, pooled: PooledChannel) -> None:
        """Records that a call has ended. This is safe in any thread and at any moment, even in a finalizer."""
        self._released.append(pooled)
        self.has_changed = True

    def record_failure(self, pooled: PooledChannel, failure: Failure) -> None:
        """Retires a channel if a failure shows that it is unusable or needs more time for its handshake, or that its
        node wants a reconnect, may be full or may have moved.
        """
        pooled.has_responded |= failure.from_node
        is_slow = pooled.has_slow_handshake(failure)
        is_over = is_slow or failure.reason == RECONNECT or failure.is_unusable or pooled.needs_replacing(failure)
        # gRPC would reconnect in the background, and take up a full node's next free connection without using it.
        is_over |= not failure.sent and any(word in failure.details for word in _CLOSED)
        if is_over and self._current.get(pooled.endpoint) is pooled:
            del self._current[pooled.endpoint]
            if is_slow:
                self._slow_handshakes[pooled.endpoint] += 1
            if failure.is_unusable:
                _leak(pooled.channel)
            else:
                self._retire(pooled)

    def replace(self, endpoint: str) -> None:
        """Retires the channel to an unresponsive endpoint, so that new calls use a new connection.

        A channel that has never connected is kept until gRPC reports a failure. It may still be resolving the host
        name, which takes seconds if a name server is down, and each new channel would start that again.

        If new connections become unresponsive too, each is kept through one more timeout than the last. It may be
        stalled by the kernel's MTU probing, which every new connection would start again.
        """
        pooled = self._current.get(endpoint)
        if pooled is None or not pooled.has_responded:
            return
        pooled.timeouts += 1
        if pooled.timeouts > min(self._replacements[endpoint], TOLERATED_TIMEOUTS_MAX):
            self._replacements[endpoint] += 1
            del self._current[endpoint]
            self._retire(pooled)

    def keep_only(self, endpoint: str) -> None:
        """Retires the channels to all other endpoints, because this one works."""
        self._slow_handshakes.clear()
        self._replacements.clear()
        for other in self._current.keys() - {endpoint}:
            self._retire(self._current.pop(other))

    def _retire(self, pooled: PooledChannel) -> None:
        self._retired.append(pooled)
        self.has_changed = True

    def take_idle(self) -> list[Any]:
        """Removes and returns the retired channels that have no calls left. The caller must close them."""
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


def make(api: Any, endpoint: str, pem: Pem | None, connect_s: float = CONNECT_TIMEOUTS_S[0]) -> Any:
    """Creates a channel to an endpoint, with TLS if `pem` is given. `api` is the module `grpc` or `grpc.aio`."""
    # Despite its name, this option is the timeout of one connection attempt.
    options = (*OPTIONS, ("grpc.min_reconnect_backoff_ms", round(1000 * connect_s)))
    if pem is None:
        return api.insecure_channel(endpoint, options=options)
    credentials = grpc.ssl_channel_credentials(pem.cacert, pem.key, pem.cert)
    return api.secure_channel(endpoint, credentials, options=options)
