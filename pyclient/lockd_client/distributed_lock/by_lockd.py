"""Implements the `lockd` backend of `distributed_lock`."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from lockd_client._grpc.calls import Cause
from lockd_client._rpc.channel_pool import HANDSHAKE_CAUSES
from lockd_client._rpc.retry import cause_of
from lockd_client._runtime.signatures import signature_of
from lockd_client.client import LockdClient
from lockd_client.distributed_lock.probing import uses_tls
from lockd_client.distributed_lock.servers import PROBE_S, TTL_S, Hold, Refused, Unreachable
from lockd_client.errors import InvalidArgument, LockdError, OutcomeUnknown, Unavailable
from lockd_client.locks import Lock

FIELDS = frozenset(signature_of(LockdClient).parameters) | {"ttl"}


class LockdHold:
    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    @property
    def token(self) -> int:
        return self._lock.token

    def acquire(self, wait: float) -> bool:
        return self._lock.acquire(timeout=wait)

    def release(self) -> None:
        self._lock.release()

    def abandon(self) -> None:
        """Releases the lock if it is held. The lock object itself undoes an interrupted acquire or release."""
        if self._lock.owned:
            with suppress(LockdError):
                self._lock.release()


class LockdServer:
    def __init__(self, config: Mapping[str, Any]) -> None:
        arguments = dict(config)
        self._ttl = float(arguments.pop("ttl", TTL_S))
        with LockdClient(**{**arguments, "timeout": PROBE_S}) as probe:
            _probe(probe)
        self.client = LockdClient(**arguments)

    def hold(self, name: str, *, shared: bool) -> Hold:
        return LockdHold(self.client.lock(name, self._ttl, shared=shared))

    def close(self) -> None:
        self.client.close()


def _probe(client: LockdClient) -> None:
    """Raises Unreachable or Refused unless some node responds. The node need not have a leader, since locks wait for
    one.
    """
    errors = []
    for endpoint in client.endpoints:
        try:
            client.status(endpoint)
        except InvalidArgument:
            raise
        except LockdError as error:
            errors.append((endpoint, error))
        else:
            return
    for endpoint, failure in errors:
        if why := _refusal(endpoint, failure):
            raise Refused(why)
    raise Unreachable("; ".join(failure.last_error or str(failure) for _, failure in errors))


def _refusal(endpoint: str, error: LockdError) -> str:
    """Returns why a running node rejected this client, or an empty string if no node responded."""
    details = error.last_error or str(error)
    if not isinstance(error, Unavailable | OutcomeUnknown) or cause_of(error) in HANDSHAKE_CAUSES:
        return details
    host, _, port = endpoint.rpartition(":")
    if cause_of(error) is Cause.CLOSED and uses_tls(host.strip("[]"), int(port)):
        return f"{endpoint} requires TLS, but the entry has no cacert"
    return ""
