"""Entries of type redis. A lock is redis-py's own Lock, whose key is the name; it knows no shared reads."""

import inspect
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

from lockd_client.distributed_lock.probing import CLOSED_IN_TLS, uses_tls
from lockd_client.distributed_lock.servers import PROBE_S, TTL_S, Hold, Refused, Unreachable
from lockd_client.errors import LockLost

SOCKET_S = 5.0  # for an answer, where the entry does not say; nothing that a lock sends waits on the server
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
}  # that YAML cannot write
FIELDS = frozenset(inspect.signature(redis.Redis).parameters) - _OBJECTS | {"ttl"}


class _Lock(Lock):
    """redis-py's own, for a client that sends a command again where no answer came: the first one may have been carried
    out, and the second one then finds the key that the first one has set.
    """

    def do_acquire(self, token: str) -> bool:
        return super().do_acquire(token) or self._renews(token)

    def _renews(self, token: str) -> bool:
        """Whether the key has this token; from now on it has its whole time to live, too."""
        script: Any = self.lua_extend
        ttl_ms = int((self.timeout or 0.0) * 1000)
        return bool(script(keys=[self.name], args=[token, ttl_ms, "1"], client=self.redis))


class RedisHold:
    """Renewed by a thread while it is held."""

    token = 0

    def __init__(self, client: redis.Redis, name: str, ttl: float) -> None:
        # The thread that renews it has to know its token.
        self._lock = _Lock(client, name, timeout=ttl, sleep=POLL_S, thread_local=False)
        self._name, self._ttl = name, ttl
        self._id = uuid.uuid4().hex  # the value of the key; known before it is set, whatever becomes of that
        self._stopped = threading.Event()

    def acquire(self, wait: float) -> bool:
        longest = None if math.isinf(wait) else wait
        acquired = self._lock.acquire(blocking=wait > 0, blocking_timeout=longest, token=self._id)
        if acquired:
            threading.Thread(target=self._renew, name=f"renew {self._name}", daemon=True).start()
        return bool(acquired)

    def release(self) -> None:
        """Looks first: what is gone when it is to be deleted was deleted by an attempt whose answer was lost."""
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
        """Tries as long as the key may live."""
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
            except LockError:  # it is another's now, or nobody's; release() says so
                return
            except RedisError:  # Redis may be back in time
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
        """shared: it is exclusive all the same."""
        return RedisHold(self.client, name, self._ttl)

    def close(self) -> None:
        self.client.close()


def _probe(arguments: Mapping[str, Any]) -> None:
    """Raises Unreachable, Refused."""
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
