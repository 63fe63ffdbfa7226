"""Contains what all connections of one node share: limits, settings and socket options."""

import asyncio
import contextlib
import secrets
import socket
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import structlog

from lockd.logs.rate_limit import RateLimitedLog
from lockd.raft.ports import LinkEvents
from lockd.raft.transport.resolver import Resolver
from lockd.raft.transport.timeouts import PeerTimeouts
from lockd.raft.transport.tls import Security
from lockd.tcp import detect_dead_host, round_trip_s

log = structlog.get_logger("lockd.raft.transport.node")

Address = tuple[str, int]

ROUND_TRIPS = 4
"""The timeouts of a connection are longer by this many of its round trips. A handshake with TLS needs three."""


@dataclass(frozen=True, kw_only=True)
class LinkLimits:
    """Sets the size limits and timeouts of a link."""

    frame_bytes_max: int = 16 * 1024 * 1024
    """The maximum size of a frame. A larger one closes the connection, so all nodes need the same value."""
    queue_bytes_max: int = 64 * 1024 * 1024
    """A connection is closed if more than this is waiting to be sent. It must be at least frame_bytes_max."""
    handshake_bytes_max: int = 1024
    """The maximum size of a frame on an unauthenticated connection."""
    handshake_s: float = 2.0
    """The initial timeout of the handshake, including that of TLS (timeouts.py). Connecting may take twice as long."""
    tls_bytes_max: int = 64 * 1024
    """The maximum number of TLS bytes, mostly certificates, accepted on an unauthenticated connection."""
    renewal_drain_s: float = 10.0
    """After a certificate reload, old connections and those to untrusted peers may stay open this long."""
    unauthenticated_max: int = 64
    """The maximum number of unauthenticated connections. A new one closes the oldest, so a flood blocks no peer."""
    redial_s_min: float = 0.02
    redial_s_max: float = 0.5
    """The delay between connection attempts doubles up to this maximum. Jitter shortens it by up to half."""
    silence_s: float = 3.0
    """A connection is considered dead if the peer's kernel acknowledges nothing for this long. See timeouts.py."""
    fetch_silence_s: float = 5.0
    """A snapshot download fails if no data arrives for this long."""
    serve_stall_s: float = 30.0
    """A snapshot upload is aborted if the peer reads nothing for this long."""
    snapshots_per_peer_max: int = 2
    """The maximum number of concurrent uploads to one peer. Two allow a retry while a dead one lingers."""


@dataclass(kw_only=True)
class LinkContext:
    """Contains the settings and callbacks that all connections of a link share.

    When `security` or the secrets are replaced, only later connections use the new values.
    """

    me: int
    addresses: Mapping[int, Address]
    secret: bytes
    next_secret: bytes
    limits: LinkLimits
    security: Security | None
    events: LinkEvents = field(init=False)
    """The receiver of the link's notifications, which is set when the link starts."""
    limited_log: RateLimitedLog = field(default_factory=lambda: RateLimitedLog(log))
    process_of: Callable[[int], int]
    """Returns the process that this node is connected to at a peer's address, or 0."""
    process: int = field(default_factory=lambda: 1 + secrets.randbits(63))
    """A random number that tells this process from others with the same node ID."""
    resolver: Resolver = field(default_factory=Resolver)
    timeouts: defaultdict[int, PeerTimeouts] = field(init=False)
    """The current timeouts of the connections that this node opens, by peer."""

    def __post_init__(self) -> None:
        self.timeouts = defaultdict(lambda: PeerTimeouts(self.limits.handshake_s, self.limits.silence_s))

    @property
    def accepted_secrets(self) -> tuple[bytes, ...]:
        """The one or two secrets that authenticate a peer."""
        return (self.secret, self.next_secret) if self.next_secret else (self.secret,)


def allowance_s(sock: socket.socket) -> int:
    """Returns the whole seconds to add to a connection's timeouts because its link is slow, which is usually 0."""
    return int(ROUND_TRIPS * round_trip_s(sock))


def tune(sock: socket.socket, silence_s: float) -> None:
    """Disables Nagle's algorithm, and makes TCP detect a dead peer within `silence_s` plus the allowance."""
    with contextlib.suppress(OSError):  # some systems refuse options on a connection that has just ended
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        detect_dead_host(sock, probe_after_s=1, within_s=silence_s + allowance_s(sock))


def describe(error: Exception) -> str:
    """Returns the reason for a failed connection, without an error number."""
    return getattr(error, "strerror", None) or str(error) or "timed out"


def report_failure(task: asyncio.Task[None]) -> None:
    """Logs the exception of a background task that nobody awaits."""
    if not task.cancelled() and (error := task.exception()):
        log.error("peer task failed", task=task.get_name(), exc_info=error)
