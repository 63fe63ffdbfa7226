"""Validates a Config: the node list, the range of each number, the relations between settings, and network exposure."""

import ipaddress
import re
from collections.abc import Iterator

from lockd.config.cluster_file import PORT_MAX
from lockd.config.values import Config, ConfigError, NodeAddress, address
from lockd.pki.names import is_ip

NODES_MAX = 9
ID_MAX = 2**31
HEARTBEATS_PER_TIMEOUT = 3
TTL_TIMEOUTS = 2

PRIORITY_MAX = 1000
MINUTE_MS = 60_000
DAY_MS = 24 * 60 * MINUTE_MS
MIB = 1024 * 1024

RANGES: dict[str, tuple[int, int]] = {
    "election_timeout_min_ms": (50, 10 * MINUTE_MS),
    "election_timeout_max_ms": (50, 10 * MINUTE_MS),
    "heartbeat_ms": (10, MINUTE_MS),
    "renewal_delay_max_ms": (0, 400),
    "compact_entries": (100, 100_000_000),
    "compact_bytes": (MIB, 1024 * 1024 * MIB),
    "history.notable_ms": (MINUTE_MS, 366 * DAY_MS),
    "history.notable_bytes": (64 * 1024, 4096 * MIB),
    "history.routine_ms": (1000, 366 * DAY_MS),
    "history.routine_bytes": (64 * 1024, 4096 * MIB),
    "history.parts": (1, 1000),
    "limits.message_bytes": (16 * 1024, 64 * MIB),
    "limits.metadata_bytes": (0, 64 * 1024),
    "limits.reason_bytes": (0, 64 * 1024),
    "limits.owner_bytes": (64, 64 * 1024),
    "limits.name_bytes": (1, 512),
    "limits.ttl_min_ms": (1, 365 * DAY_MS),
    "limits.ttl_max_ms": (1, 365 * DAY_MS),
    "limits.wait_max_ms": (1, 365 * DAY_MS),
    "limits.waiters_per_name_max": (1, 1_000_000),
    "limits.waiters_per_session_max": (1, 1_000_000),
    "limits.sessions_per_caller_max": (1, 1_000_000),
    "limits.calls_per_caller_max": (1, 1_000_000),
    "limits.waits_per_caller_max": (1, 1_000_000),
    "limits.unsent_bytes_max": (MIB, 1024 * MIB),
    "limits.records_per_caller_max": (1000, 100_000_000),
    "limits.tokens_max": (1, 100_000),
    "limits.state_bytes_max": (0, 1024 * 1024 * MIB),
    "limits.runs_max": (0, 100_000_000),
    "limits.registered_max": (0, 10_000_000),
    "limits.connections_max": (10, 1_000_000),
    "limits.streams_max": (1, 1_000_000),
    "limits.stream_operations_max": (1, 1_000_000),
    "limits.watchers_max": (0, 100_000),
    "limits.events_kept_max": (1, 10_000_000),
    "limits.list_page_max": (1000, 10_000),  # lockd_client asks for pages of 1000
    "limits.default_deadline_ms": (100, 60 * MINUTE_MS),
}

HOST = re.compile(r"[A-Za-z0-9._:%-]+")
ORIGIN = re.compile(r"https?://[A-Za-z0-9._\[\]:-]+/?")


def validate(config: Config, *, has_secret: bool) -> None:
    """Checks all settings, and raises ConfigError for the first that is invalid.

    `has_secret` is whether cluster.yml configures a peer secret.
    """
    _check_nodes(config)
    _check_ranges(config)
    _check_relations(config)
    _check_grants(config)
    _check_exposure(config, has_secret)


def is_loopback(host: str) -> bool:
    """Returns whether `host` is a loopback address or `localhost`. Other names do not count, since DNS can change."""
    return ipaddress.ip_address(host).is_loopback if is_ip(host) else host.lower() == "localhost"


def exposed(config: Config) -> tuple[str, ...]:
    """Returns the non-loopback addresses at which this node or its peers listen without TLS or authentication."""
    addresses = []
    if not is_loopback(config.listen_host) and (config.tls is None or is_open(config)):
        addresses.append(address(config.listen_host, config.listen_port))
    elif config.http and not is_loopback(config.http[0]) and (config.tls is None or is_open(config)):
        addresses.append(address(*config.http))
    if len(config.nodes) > 1 and config.tls is None:
        addresses += [node.peer_endpoint for node in config.nodes if not is_loopback(node.host)]
        if is_loopback(config.me.host) and not is_loopback(config.peer_bind_address[0]):
            addresses.append(address(*config.peer_bind_address))
    return tuple(addresses)


def _check_nodes(config: Config) -> None:
    if len(config.nodes) > NODES_MAX:
        raise config.error("nodes", f"has {len(config.nodes)} nodes; the limit is {NODES_MAX}")
    me = config.me
    if (config.listen_host, config.listen_port) != (me.listen or (me.host, me.port)) or not config.source:
        _check_listen(config)
    if config.peer_listen is not None and config.peer_listen != me.peer_listen:
        _check_address("--peer-listen", config.peer_listen, "")
    for node in config.nodes:
        _check_node(node, config.source, alone=len(config.nodes) == 1)
    _check_unique(config)
    if config.http is not None:
        _check_address("--http", config.http, "")
    for origin in config.http_origins:
        if not ORIGIN.fullmatch(origin):
            shown = re.sub(r":[^/].*@", "@", origin)  # The error must not repeat a password.
            raise config.error("http_origins", f"{shown!r} is not an origin such as https://console.example.org")
    if config.persistence == "memory" and len(config.nodes) > 1:
        raise config.error(
            "--persistence",
            f"memory requires a single node, not {len(config.nodes)}: a node that forgets its votes breaks Raft",
        )


def _check_listen(config: Config) -> None:
    _check_address("--listen", (config.listen_host, config.listen_port), "")
    me = config.me
    for kind, port in (
        ("http_port", me.http_port),
        ("redis_port", me.redis_port),
        ("peer_port", config.peer_bind_address[1]),
    ):
        if port == config.listen_port:
            raise ConfigError("--listen", f"{port} is already the {kind} of node {me.id}")


def _check_address(name: str, host_port: tuple[str, int], source: str) -> None:
    check_host(name, host_port[0], source)
    _check_port(name, host_port[1], source, lowest=1)


def _check_node(node: NodeAddress, source: str, *, alone: bool) -> None:
    name = f"nodes: id {node.id}"
    if not 1 <= node.id <= ID_MAX:
        raise ConfigError(name, f"must be between 1 and {ID_MAX}", source)
    if not 0 <= node.priority <= PRIORITY_MAX:
        raise ConfigError(f"{name}: priority", f"must be between 0 and {PRIORITY_MAX}, not {node.priority}", source)
    check_host(f"{name}: host", node.host, source)
    if node.host in ("0.0.0.0", "::") and not alone:  # noqa: S104  # refused, not bound
        raise ConfigError(
            f"{name}: host",
            f"{node.host} is not an address that other nodes can connect to. Set host to the advertised address, "
            f"and to bind to all interfaces add listen: {node.host} and peer_listen: {node.host}",
            source,
        )
    _check_port(f"{name}: port", node.port, source, lowest=1)
    _check_port(f"{name}: peer_port", node.peer_port, source, lowest=1)
    _check_port(f"{name}: http_port", node.http_port, source, lowest=0)
    _check_port(f"{name}: redis_port", node.redis_port, source, lowest=0)
    for field, host_port in (("listen", node.listen), ("peer_listen", node.peer_listen)):
        if host_port is not None:
            _check_address(f"{name}: {field}", host_port, source)


def check_host(name: str, host: str, source: str) -> None:
    """Checks that `host` is a well-formed host name or IP address. If not, the ConfigError names the setting `name`."""
    if not HOST.fullmatch(host) or (":" in host and not is_ip(host)):
        raise ConfigError(name, f"{host!r} is not a host name or an address", source)


def _check_port(name: str, port: int, source: str, *, lowest: int) -> None:
    if not lowest <= port <= PORT_MAX:
        raise ConfigError(name, f"{port} is not between {lowest} and {PORT_MAX}", source)


def _check_unique(config: Config) -> None:
    ids: set[int] = set()
    taken: dict[tuple[str, int], str] = {}
    for node in config.nodes:
        if node.id in ids:
            raise config.error("nodes", f"two nodes have the id {node.id}")
        ids.add(node.id)
        for kind in ("port", "http_port", "redis_port", "peer_port"):
            port = getattr(node, kind)
            host_port, user = (node.host.lower(), port), f"{kind} of node {node.id}"
            if port and host_port in taken:
                raise config.error("nodes", f"{address(*host_port)} is both {taken[host_port]} and {user}")
            taken[host_port] = user


def _check_ranges(config: Config) -> None:
    for name, value in _numbers(config):
        low, high = RANGES[name]
        if value < low:
            raise config.error(name, f"{value} is below the minimum of {low}")
        if value > high:
            raise config.error(name, f"{value} is above the maximum of {high}")


def _numbers(config: Config) -> Iterator[tuple[str, int]]:
    for name in RANGES:
        section, _, rest = name.rpartition(".")
        if section:
            yield name, getattr(getattr(config, section), rest)
        elif name.startswith("compact_"):
            yield name, getattr(config.compaction, name.removeprefix("compact_"))
        else:
            yield name, getattr(config.timing, name)


def _check_relations(config: Config) -> None:
    timing, limits = config.timing, config.limits
    low, high = timing.election_timeout_min_ms, timing.election_timeout_max_ms
    if low >= high:
        raise config.error("election_timeout_min_ms", f"{low} is not below election_timeout_max_ms, which is {high}")
    if timing.heartbeat_ms * HEARTBEATS_PER_TIMEOUT >= low:
        raise config.error(
            "heartbeat_ms", f"{timing.heartbeat_ms} is not below a third of election_timeout_min_ms, which is {low}"
        )
    if limits.ttl_min_ms < TTL_TIMEOUTS * high:
        raise config.error(
            "limits.ttl_min_ms",
            f"{limits.ttl_min_ms} is below {TTL_TIMEOUTS * high}, twice election_timeout_max_ms, which is {high}",
        )
    if limits.ttl_max_ms < limits.ttl_min_ms:
        raise config.error(
            "limits.ttl_max_ms", f"{limits.ttl_max_ms} is below limits.ttl_min_ms, which is {limits.ttl_min_ms}"
        )
    parts = limits.metadata_bytes + limits.reason_bytes + limits.owner_bytes + limits.name_bytes
    if 2 * parts > limits.message_bytes:
        raise config.error(
            "limits.message_bytes",
            f"{limits.message_bytes} is below {2 * parts}, twice the sum of metadata_bytes, reason_bytes, owner_bytes "
            f"and name_bytes, which is {parts}",
        )


def _check_grants(config: Config) -> None:
    if config.auth is None or not config.auth.certificates:
        return
    wanted = "none" if config.tls is None else config.tls.client_certificates
    if wanted != "required":
        raise config.error("auth.certificates", f"requires tls.client_certificates to be required, but it is {wanted}")


def is_open(config: Config) -> bool:
    """Returns whether clients need neither an access token nor a client certificate."""
    return config.auth is None and (config.tls is None or config.tls.client_certificates == "none")


def _check_exposure(config: Config, has_secret: bool) -> None:
    addresses = exposed(config)
    if addresses and not config.insecure:
        raise config.error(
            "insecure" if config.tls is None else "auth",
            f"{', '.join(addresses)} is not a loopback address, and {_missing_protection(config)}. "
            "If the network is trusted, use --insecure or insecure: true",
        )
    remote = [node for node in config.nodes if not is_loopback(node.host)]
    if len(config.nodes) > 1 and remote and not has_secret:
        raise config.error(
            "peer_secret_file",
            f"is missing; nodes that are not on loopback require a shared secret (node {remote[0].id} is at "
            f"{remote[0].host}). Make one with: openssl rand -hex 32 > FILE; chmod 600 FILE",
        )


def _missing_protection(config: Config) -> str:
    if config.tls is not None:
        return (
            "there is neither auth nor client_certificates: required: anybody who reaches it could take and release "
            "locks. Add an auth section with access tokens"
        )
    if config.auth is not None:
        what = "tokens would be sent unencrypted. Add a tls section"
    else:
        what = "anybody who reaches it could take and release locks. Add tls and auth sections"
    return f"there is no TLS: {what}; `lockd certs init --cluster FILE` creates the files"
