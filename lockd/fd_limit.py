"""Limits client connections so that the process keeps enough file descriptors for its own work."""

import resource
from typing import NamedTuple

import structlog

log = structlog.get_logger("lockd")

RESERVE = 160
"""The number of file descriptors that a node keeps for its store, its log, and connections on the peer port."""

OPEN_FILES_MAX = 1024 * 1024
"""The soft limit to ask for if the hard limit is infinite."""

HTTP_SHARE = 4
"""When file descriptors are short, HTTP gets at least one in this many. The split is fixed, because gRPC's limit is."""


class ConnectionLimits(NamedTuple):
    """The number of connections that each client port accepts."""

    grpc: int
    http: int
    redis: int = 0


def connection_limits(
    wanted: int, *, serves_http: bool, serves_redis: bool = False, reserve: int = RESERVE
) -> ConnectionLimits:
    """Returns `wanted` for each port, or less if the ports together could otherwise use up the file descriptors.

    If descriptors are short, the Redis port gets a third of them, or half if HTTP is off. Of the rest, HTTP gets at
    least a quarter, and gRPC gets what remains. The reserve is never more than half of the limit.

    This also raises the soft limit on open files as far as the system allows.
    """
    limit = _raise_soft_limit()
    available = 3 * wanted if limit == resource.RLIM_INFINITY else limit - min(reserve, limit // 2)
    redis = min(wanted, available // (2 + serves_http)) if serves_redis else 0
    available -= redis
    http = min(wanted, max(available // HTTP_SHARE, available - wanted)) if serves_http else 0
    grpc = min(wanted, available - http)
    if grpc < wanted or 0 < redis < wanted:
        log.warning(
            "fewer connections than configured: raise the limit on open files (ulimit -n)",
            connections=grpc,
            http_connections=http,
            **({"redis_connections": redis} if serves_redis else {}),
            connections_max=wanted,
            open_files_max=limit,
        )
    return ConnectionLimits(grpc, http, redis)


def _raise_soft_limit() -> int:
    """Increases the soft limit on open files, and returns its new value.

    macOS reports an infinite hard limit, but may reject a soft limit above the kernel's maximum for one process.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else hard
    while soft != resource.RLIM_INFINITY and limit > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
        except OSError, ValueError:
            limit = limit * 7 // 8
    return soft
