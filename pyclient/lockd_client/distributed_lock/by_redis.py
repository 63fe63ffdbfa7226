"""Implements the `redis` backend with redis-py's Lock, whose key is the lock name. All locks are exclusive."""

import math
import ssl
import threading
import time
import uuid
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, LockError, LockNotOwnedError, RedisError, ResponseError
from redis.lock import Lock
from redis.retry import Retry

from lockd_client._runtime.signatures import signature_of
from lockd_client.distributed_lock.probing import CLOSED_IN_TLS, uses_tls
from lockd_client.distributed_lock.servers import PROBE_S, TTL_S, Hold, Refused, Unreachable
from lockd_client.errors import LockLost

SOCKET_S = 5.0
"""The default socket timeout. It can be short, because no lock command blocks in the server."""
POLL_S = 0.1

_OBJECTS = {
    "cache",
    "cache_config",
    "connection_pool",
    "credential_provider",
    "driver_info",
    "event_dispatcher",
    "maint_notifications_config",
    "oss_cluster_maint_notifications_handler",
    "redis_connect_func",
    "retry",
    "retry_on_error",
    "ssl_ocsp_context",
}
"""The arguments of the Redis client that take Python objects, and so cannot be set in YAML."""
FIELDS = frozenset(signature_of(redis.Redis).parameters) - _OBJECTS | {"ttl"}


class _Lock(Lock):
    """A redis-py Lock that tolerates a retried SET, which finds the key that its own first attempt has set."""

    def do_acquire(self, token: str) -> bool:
        return super().do_acquire(token) or self._renews(token)

    def _renews(self, token: str) -> bool:
        """Resets the key's TTL if the key has this token, and returns whether it does."""
        script: Any = self.lua_extend
        ttl_ms = int((self.timeout or 0.0) * 1000)
        return bool(script(keys=[self.name], args=[token, ttl_ms, "1"], client=self.redis))


class RedisHold:
    """One hold of a lock in Redis, which a background thread renews."""

    token = 0

    def __init__(self, client: redis.Redis, name: str, ttl: float) -> None:
        # The renewal thread needs the token too.
        self._lock = _Lock(client, name, timeout=ttl, sleep=POLL_S, thread_local=False)
        self._name, self._ttl = name, ttl
        self._id = uuid.uuid4().hex  # the key's value, chosen in advance so that cleanup can find it
        self._stopped = threading.Event()

    def acquire(self, wait: float) -> bool:
        longest = None if math.isinf(wait) else wait
        acquired = self._lock.acquire(blocking=wait > 0, blocking_timeout=longest, token=self._id)
        if acquired:
            threading.Thread(target=self._renew, name=f"renew {self._name}", daemon=True).start()
        return bool(acquired)

    def release(self) -> None:
        """Deletes the key, or raises LockLost if it has expired.

        Ownership is checked first. If the key is then missing, an attempt whose response was lost has deleted it.
        """
        self._stopped.set()
        try:
            self._lock.extend(self._ttl, replace_ttl=True)
            with suppress(LockNotOwnedError):
                self._lock.release()
        except LockNotOwnedError:
            raise LockLost(f"{self._name}: it was not renewed for {self._ttl} s, or its key was deleted") from None
        except RedisError:
            self.abandon()
            raise

    def abandon(self) -> None:
        self._stopped.set()
        threading.Thread(target=self._delete, name=f"release {self._name}", daemon=True).start()

    def _delete(self) -> None:
        """Keeps trying to delete the key until it would have expired anyway."""
        end = time.monotonic() + self._ttl
        while time.monotonic() < end:
            self._lock.local.token = self._id.encode()
            try:
                self._lock.release()
            except LockError:
                return
            except RedisError:
                time.sleep(POLL_S)
            else:
                return

    def _renew(self) -> None:
        pause = self._ttl / 3
        while not self._stopped.wait(pause):
            try:
                self._lock.extend(self._ttl, replace_ttl=True)
            except LockError:  # the lock is lost, which release() reports
                return
            except RedisError:  # Redis may recover before the key expires
                pause = self._ttl / 10
            else:
                pause = self._ttl / 3


class RedisServer:
    def __init__(self, config: Mapping[str, Any]) -> None:
        arguments = {"socket_timeout": SOCKET_S, "socket_connect_timeout": SOCKET_S, **config}
        self._ttl = float(arguments.pop("ttl", TTL_S))
        _probe({**arguments, "socket_timeout": PROBE_S, "socket_connect_timeout": PROBE_S})
        self.client = redis.Redis(**arguments)

    def hold(self, name: str, *, shared: bool) -> Hold:
        """Returns a hold that is always exclusive, because Redis has no shared locks."""
        return RedisHold(self.client, name, self._ttl)

    def close(self) -> None:
        self.client.close()


def _probe(arguments: Mapping[str, Any]) -> None:
    """Pings Redis once. Raises Refused if it rejects this client, or Unreachable if it does not respond."""
    with redis.Redis(**arguments, retry=Retry(NoBackoff(), 0)) as client:
        try:
            client.ping()
        except (AuthenticationError, ResponseError) as error:
            raise Refused(str(error)) from error
        except RedisError as error:
            is_tls = isinstance(error.__context__, ssl.SSLError) and not isinstance(error.__context__, CLOSED_IN_TLS)
            if is_tls or "max number of clients" in str(error):
                raise Refused(str(error)) from error
            if not arguments.get("ssl") and "closed" in str(error).lower() and _uses_tls(client):
                raise Refused("it requires TLS, but the entry does not set `ssl: true`") from error
            raise Unreachable(str(error)) from error


def _uses_tls(client: redis.Redis) -> bool:
    address = client.connection_pool.connection_kwargs
    return "host" in address and uses_tls(address["host"], int(address["port"]))
