"""Measures the resources of a node that can fill up, and says what to do about each."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from lockd.access.limits.memory import RUNS_FRACTION
from lockd.config import Config
from lockd.config.host_memory import memory_bytes
from lockd.daemon.services import Services
from lockd.redis_port.listener import RedisListener
from lockd.serving.grpc.sockets import count_connections
from lockd.serving.listeners import Listeners
from lockd.serving.metrics.capacity import Usage

MANIFEST_DIVISOR, MANIFEST_BYTES_MAX = 16, 256 * 1024**2
"""LevelDB's manifest grows until the store is opened again, which takes several times its size in memory. It should
stay below the memory divided by MANIFEST_DIVISOR, and below MANIFEST_BYTES_MAX to keep the start quick. The store
reopens itself long before that, unless it always has readers.
"""

_RESTART = "and restart the nodes one at a time, the fullest last."  # Its clients need room on the others.


def measure(config: Config, services: Services, listeners: Listeners, redis: RedisListener | None) -> Iterator[Usage]:
    """Yields the usage of each resource. Idle connections that would make way for new ones do not count."""
    limits, ports, state = config.limits, services.connection_limits, services.admission.replica.state
    http_open, http_busy = listeners.http.count_connections()
    others = http_open + (len(redis.connections) if redis else 0)
    for port, used, limit in (
        ("grpc", count_connections(listeners.grpc_port, others), ports.grpc),
        ("http", http_busy, ports.http),
        ("redis", redis.busy_connections if redis else 0, ports.redis),
    ):
        advice = _raise("connections_max")
        if limit < limits.connections_max:
            advice = f"Raise the limit on open files (ulimit -n, or LimitNOFILE= in systemd), {_RESTART}"
        yield Usage(f"{port}_connections", used, limit, advice)
    yield Usage("streams", services.streams.count(), limits.streams_max, _raise("streams_max"))
    yield Usage("watches", services.watches.count(), limits.watchers_max, _raise("watchers_max"))
    yield Usage("access_tokens", len(state.credentials), limits.tokens_max, _raise("tokens_max"))
    yield Usage("registry_entries", len(state.registry), limits.registered_max, _raise("registered_max"))
    yield Usage("scheduled_jobs", len(state.jobs), limits.runs_max, _raise("runs_max"))
    yield Usage("run_records", len(state.runs), limits.runs_max, _raise("runs_max"))
    run_bytes_max = int(RUNS_FRACTION * limits.state_bytes_max)
    yield Usage("run_record_bytes", state.run_bytes, run_bytes_max, _raise("state_bytes_max"))
    if config.data_dir:
        limit = min(memory_bytes() // MANIFEST_DIVISOR, MANIFEST_BYTES_MAX)
        advice = "Restart the node while the others are up. That shrinks LevelDB's manifest, which every start loads."
        yield Usage("manifest_bytes", _manifest_bytes(Path(config.data_dir) / "store"), limit, advice)


def _raise(setting: str) -> str:
    return f"If that many are needed, raise limits.{setting} in cluster.yml, {_RESTART}"


def _manifest_bytes(store: Path) -> int:
    with suppress(OSError):  # If the disk is broken, the next write reports it.
        return sum(file.stat().st_size for file in store.glob("MANIFEST-*"))
    return 0
