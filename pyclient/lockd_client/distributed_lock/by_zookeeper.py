"""Implements the `zookeeper` backend with kazoo's ReadLock and WriteLock, using one znode for each lock name."""

import logging
import math
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote

from kazoo.client import KazooClient, KazooState  # type: ignore[import-untyped]  # kazoo ships no types
from kazoo.exceptions import (  # type: ignore[import-untyped]  # the same
    AuthFailedError,
    KazooException,
    LockTimeout,
    NoNodeError,
)
from kazoo.retry import KazooRetry  # type: ignore[import-untyped]  # the same

from lockd_client._rpc.calls import default_owner
from lockd_client._runtime.background_log import BackgroundLog
from lockd_client._runtime.signatures import signature_of
from lockd_client.distributed_lock.servers import PROBE_S, Hold, Refused, Unreachable
from lockd_client.errors import LockLost

ROOT = "/distributed_lock"
RETRY_S = 1.0
"""The longest backoff between attempts of an operation that must eventually succeed."""

_OBJECTS = {"client_id", "default_acl", "handler", "kwargs", "logger"}
"""The arguments of KazooClient that take Python objects, and so cannot be set in YAML."""
FIELDS = frozenset(signature_of(KazooClient).parameters) - _OBJECTS | {"port"}

_LOG = logging.getLogger("lockd_client.distributed_lock.zookeeper")


class ZookeeperHold:
    """One hold of a lock in ZooKeeper, which is an ephemeral znode that lasts as long as the client's session.

    kazoo's `release()` does not report a lost lock, so this class checks and removes the znode itself.
    """

    token = 0

    def __init__(self, client: KazooClient, path: str, name: str, shared: bool) -> None:
        recipe = client.ReadLock if shared else client.WriteLock
        self._client, self._path, self._name = client, path, name
        self._lock = recipe(path, identifier=default_owner())

    def acquire(self, wait: float) -> bool:
        acquired = False
        try:
            acquired = self._lock.acquire(blocking=wait > 0, timeout=wait if 0 < wait < math.inf else None)
        except LockTimeout:
            pass
        finally:
            if not acquired:  # kazoo makes only one attempt to leave the queue
                self.abandon()
        return acquired

    def release(self) -> None:
        node = f"{self._path}/{self._lock.node}"
        try:
            was_held = self._until_done(self._client.exists, node) is not None
            self._remove(node)
        except KazooException:
            self.abandon()
            raise
        if not was_held:
            raise LockLost(f"{self._name}: the session with ZooKeeper had expired")

    def abandon(self) -> None:
        self._client.handler.spawn(self._withdraw)

    def _withdraw(self) -> None:
        """Removes any znode of this hold, retrying until ZooKeeper responds."""
        try:
            for child in self._until_done(self._client.get_children, self._path):
                if child.startswith(self._lock.prefix):
                    self._remove(f"{self._path}/{child}")
        except KazooException:
            pass  # the client was closed, so the znode ended with its session

    def _remove(self, node: str) -> None:
        """Deletes a znode, which may already be gone because its session ended or an earlier attempt succeeded."""
        with suppress(NoNodeError):
            self._until_done(self._client.delete, node)

    def _until_done(self, call: Any, path: str) -> Any:
        return KazooRetry(max_tries=-1, max_delay=RETRY_S)(call, path)


class ZookeeperServer:
    def __init__(self, config: Mapping[str, Any]) -> None:
        arguments = dict(config)
        port = arguments.pop("port", None)
        if port is not None:
            arguments["hosts"] = with_port(arguments.get("hosts", "127.0.0.1"), port)
        # kazoo gives up only after its session timeout, so probe with a short one first.
        _end(_started({**arguments, "timeout": min(PROBE_S, arguments.get("timeout", PROBE_S))}))
        self.client = _started(arguments)

    def hold(self, name: str, *, shared: bool) -> Hold:
        return ZookeeperHold(self.client, node_of(name), name, shared)

    def close(self) -> None:
        _end(self.client)


def _started(arguments: Mapping[str, Any]) -> KazooClient:
    """Returns a connected client, or raises Unreachable or Refused.

    ZooKeeper starts a session before it authenticates the client. A failure after that point is therefore a rejection,
    and the next backend in the list must not be tried.
    """
    client = KazooClient(**arguments, logger=_BackgroundLogger())
    states: list[str] = []
    client.add_listener(states.append)
    _LOG.setLevel(logging.CRITICAL)  # the exception reports an unreachable server
    try:
        client.start(timeout=PROBE_S)
        client.exists("/")
    except (client.handler.timeout_exception, KazooException) as error:
        _end(client)
        if KazooState.CONNECTED in states or isinstance(error, AuthFailedError):
            raise Refused("it ended the session immediately: check auth_data and sasl_options") from error
        raise Unreachable(f"no session within {PROBE_S:g} s") from error
    except BaseException:  # never leave the client's threads running
        _end(client)
        raise
    finally:
        _LOG.setLevel(logging.NOTSET)
    return client


def _end(client: KazooClient) -> None:
    client.stop()
    client.close()


def node_of(name: str) -> str:
    """Returns the znode for a lock name, directly below ROOT. It escapes "/" and ".", which are special in paths."""
    return f"{ROOT}/{quote(name, safe='', errors='surrogateescape').replace('.', '%2E')}"


def with_port(hosts: str, port: int) -> str:
    """Adds a port to each host in a ZooKeeper connection string that has none, and keeps any chroot suffix."""
    servers, slash, chroot = hosts.partition("/")
    parts = [host.strip() for host in servers.split(",")]
    return ",".join(part if _has_port(part) else f"{part}:{port}" for part in parts) + slash + chroot


def _has_port(host: str) -> bool:
    return ":" in host.rpartition("]")[2]


class _BackgroundLogger(logging.Logger):
    """Stands in for the module's logger, because kazoo logs in the thread that keeps its locks alive."""

    def __init__(self) -> None:
        super().__init__(_LOG.name)
        self._background = BackgroundLog()

    def isEnabledFor(self, level: int) -> bool:
        return _LOG.isEnabledFor(level)

    def handle(self, record: logging.LogRecord) -> None:
        self._background.submit(partial(_handle, record))


def _handle(record: logging.LogRecord) -> None:
    _LOG.handle(record)
