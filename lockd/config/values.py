"""Defines the dataclasses of a node's configuration, with their defaults, and ConfigError."""

import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

Persistence = Literal["leveldb", "memory"]


class ConfigError(Exception):
    """A setting is invalid. The message has the form `FILE: FIELD: PROBLEM`, without the file if there is none."""

    def __init__(self, field: str, what: str, source: str = "") -> None:
        super().__init__(f"{source}: {field}: {what}" if source else f"{field}: {what}")
        self.field = field


def address(host: str, port: int) -> str:
    """Formats `host:port`, or `[host]:port` for IPv6, in the canonical form that clients compare."""
    if ":" not in host:
        return f"{host}:{port}"
    literal, percent, zone = host.partition("%")
    with suppress(OSError):  # validate() reports an invalid address.
        literal = socket.inet_ntop(socket.AF_INET6, socket.inet_pton(socket.AF_INET6, literal))
    return f"[{literal}{percent}{zone}]:{port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAddress:
    """Describes one node of cluster.yml, with the host and ports at which peers and clients reach it.

    An `http_port` or `redis_port` of 0 disables that port. `listen` and `peer_listen` are the addresses that the node
    binds to for clients and for peers, if they differ from the advertised ones.
    """

    id: int
    host: str
    port: int
    http_port: int
    peer_port: int
    redis_port: int = 0
    listen: tuple[str, int] | None = None
    peer_listen: tuple[str, int] | None = None
    priority: int = 0
    """Leadership moves to the healthy voter with the highest priority."""

    @property
    def endpoint(self) -> str:
        """The `host:port` at which clients reach this node over gRPC."""
        return address(self.host, self.port)

    @property
    def peer_endpoint(self) -> str:
        return address(self.host, self.peer_port)


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """Contains the Raft timeouts, and the longest delay of a renewal.

    The timeouts must satisfy 3 * heartbeat_ms < election_timeout_min_ms < election_timeout_max_ms.
    """

    election_timeout_min_ms: int = 400
    election_timeout_max_ms: int = 1000
    heartbeat_ms: int = 100
    renewal_delay_max_ms: int = 250


@dataclass(frozen=True, slots=True, kw_only=True)
class Compaction:
    """The log is compacted when it has grown by this many entries or bytes, whichever comes first."""

    entries: int = 10_000
    bytes: int = 64 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryLimits:
    """Sets for how long, and in how many bytes of keys and values, a node keeps the history of its locks."""

    notable_ms: int = 30 * 24 * 3600 * 1000
    """How long notable rows, totals and outages are kept. Nothing is kept longer."""
    notable_bytes: int = 256 * 1024 * 1024
    routine_ms: int = 7 * 24 * 3600 * 1000
    routine_bytes: int = 32 * 1024 * 1024
    parts: int = 128
    """The number of first parts of lock names that have their own totals and their own share of the space."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Contains the limits that a node enforces on its clients. They must satisfy two conditions:

    - 2 * election_timeout_max_ms <= ttl_min_ms <= ttl_max_ms
    - metadata_bytes + reason_bytes + owner_bytes + name_bytes <= message_bytes / 2
    """

    message_bytes: int = 1024 * 1024
    metadata_bytes: int = 4096
    reason_bytes: int = 512
    owner_bytes: int = 256
    name_bytes: int = 512
    ttl_min_ms: int = 2000  # In cluster.yml the default is twice election_timeout_max_ms.
    ttl_max_ms: int = 24 * 3600 * 1000
    wait_max_ms: int = 24 * 3600 * 1000
    waiters_per_name_max: int = 10_000
    waiters_per_session_max: int = 10_000
    sessions_per_caller_max: int = 10_000
    calls_per_caller_max: int = 1_000
    """The limit on one caller's calls in progress on this node. Calls that are waiting for a lock do not count, and a
    List counts once for every ten rows that it may return.
    """
    waits_per_caller_max: int = 10_000
    """The limit on one caller's calls that are waiting for locks through this node."""
    unsent_bytes_max: int = 32 * 1024 * 1024
    """The limit on response bytes that one caller has not read yet. Above it, the node does no more work for that
    caller.
    """
    records_per_caller_max: int = 1_000_000
    """The limit on request IDs that are remembered for one caller.

    Unlock calls may use up to twice this limit and twice calls_per_caller_max, so that held locks can still be
    released.
    """
    tokens_max: int = 1000
    """The limit on access tokens stored in the cluster. Those declared in cluster.yml do not count."""
    state_bytes_max: int = 0
    """The limit on the estimated memory of the replicated state. load() replaces 0 with a quarter of the available
    memory.
    """
    runs_max: int = 500_000
    """The limit on run records, and separately on scheduled jobs."""
    registered_max: int = 100_000
    """The limit on clients and resources in the registry."""
    connections_max: int = 10_000
    """The limit on client connections to each of this node's client ports."""
    streams_max: int = 10_000
    """The limit on open Stream calls on this node."""
    stream_operations_max: int = 10_000
    """The limit on unanswered operations in one stream, including those that are waiting for locks."""
    watchers_max: int = 1_000
    events_kept_max: int = 10_000
    """The number of events that this node keeps for watchers. It limits how far back a watch can start or fall behind.
    """
    list_page_max: int = 1000
    default_deadline_ms: int = 10_000


ClientCertificates = Literal["none", "required"]
RoleName = Literal["read", "lock", "admin"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """Contains the paths of the PEM files that secure client and peer connections. They are reloaded when they change.

    `ca` contains the trusted CA certificates. They verify peers, and also clients if client certificates are required.
    """

    ca: Path
    cert: Path
    key: Path
    client_certificates: ClientCertificates = "none"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredToken:
    """An access token that is declared in cluster.yml. Tokens with the same name count as one caller.

    `prefixes` restricts the lock names that it may use, and is empty for all names. `file` is the path of the secret,
    unless the hash is given directly. That file is reloaded when it changes.
    """

    name: str
    role: RoleName
    prefixes: tuple[str, ...] = ()
    sha256: bytes
    file: Path | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateGrant:
    """Gives a role, and optionally lock name prefixes, to the client whose certificate has this name."""

    name: str
    role: RoleName
    prefixes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Auth:
    """Lists the access tokens and client certificates that may call the cluster. Without it, anyone may do anything."""

    tokens: tuple[DeclaredToken, ...] = ()
    certificates: tuple[CertificateGrant, ...] = ()


RedisOperation = Literal[
    "acquire",
    "release",
    "release_or_report_missing",
    "extend",
    "extend_if_positive",
    "extend_or_acquire",
    "extend_all",
    "extend_seconds",
    "add_or_extend",
    "add_or_extend_if_positive",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class RedisSettings:
    """Contains the `redis` section of cluster.yml, which applies to the nodes that have a `redis_port`."""

    allow_unchecked_writes: bool = True
    """Whether clients may use DEL, SET XX and EXPIRE, which do not compare the lock's value."""
    master_names: tuple[str, ...] = ("mymaster", "lockd")
    """The names that SENTINEL MASTERS lists."""
    scripts: Mapping[str, RedisOperation] = field(default_factory=dict, hash=False)
    """The operations of scripts that lockd does not know by itself, by their SHA-1 in lower case."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """Contains the command-line options of `lockd serve`."""

    cluster: Path | None = None
    id: int | None = None
    listen: str | None = None
    peer_listen: str | None = None
    http: str | None = None
    data_dir: Path | None = None
    persistence: Persistence = "leveldb"
    insecure: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Contains the complete, validated configuration of one node."""

    me: NodeAddress
    nodes: tuple[NodeAddress, ...]
    listen_host: str
    listen_port: int
    """The gRPC server binds to listen_host and this port. They come from `me` unless --listen overrides them."""
    data_dir: Path | None
    """The data directory, or None if `persistence` is "memory"."""
    persistence: Persistence
    insecure: bool
    timing: Timing
    compaction: Compaction
    limits: Limits
    history: HistoryLimits = HistoryLimits()
    tls: Tls | None = None
    auth: Auth | None = None
    peer_listen: tuple[str, int] | None = None
    """The address to bind to for peers, if it differs from the advertised one."""
    http: tuple[str, int] | None = None
    """The address to bind to for HTTP, or None if HTTP is off."""
    data_dir_is_default: bool = False
    """Whether neither --data-dir nor cluster.yml names the data directory, so that it depends on the user."""
    http_is_default: bool = False
    """Whether the HTTP port is a default that the user did not choose. If so, the node runs without HTTP when it is in
    use.
    """
    http_origins: tuple[str, ...] = ()
    """The origins of other sites whose web pages may call the HTTP API."""
    redis_listen: tuple[str, int] | None = None
    """The address to bind to for Redis clients, or None if that port is off."""
    redis: RedisSettings = RedisSettings()
    slow_leader_steps_aside: bool = True
    peer_secret: bytes = field(default=b"", repr=False)
    """The secret that authenticates peers. It is empty for a single node."""
    next_peer_secret: bytes = field(default=b"", repr=False)
    """A second secret that authenticates peers while the first is being replaced, or empty."""
    peer_secret_files: tuple[Path | None, Path | None] = (None, None)
    """The files of `peer_secret` and `next_peer_secret`, which are reloaded when they change."""
    max_machine_version: int = 0
    """The newest machine version that this node lets the cluster enable, or 0 for no limit."""
    warnings: tuple[str, ...] = ()
    """The warnings about this configuration, which are logged at every start."""
    source: str = ""
    """The path of cluster.yml, or an empty string if there is none."""

    def error(self, field: str, what: str) -> ConfigError:
        """Returns the error for a setting in this configuration's file."""
        return ConfigError(field, what, self.source)

    @property
    def peer_bind_address(self) -> tuple[str, int]:
        """The host and port that this node binds to for its peers."""
        return self.peer_listen or (self.me.host, self.me.peer_port)
