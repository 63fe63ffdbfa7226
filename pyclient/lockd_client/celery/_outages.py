"""Keeps callers that can do without lockd from waiting for it again and again while it is down."""

import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from lockd_client import LockdClient, LockdError, OutcomeUnknown, Unavailable

PROBE_WAIT_S = 0.25
"""The caller that starts a probe waits this long for it, in case the outage ended long ago."""

_probes: weakref.WeakKeyDictionary[LockdClient, threading.Thread | None] = weakref.WeakKeyDictionary()
"""The clients whose cluster is considered down, each with its latest probe."""


@contextmanager
def circuit_breaker(client: LockdClient, name: str) -> Iterator[None]:
    """Raises Unavailable at once if an earlier block timed out, until a background read of `name` has succeeded."""
    probe = _probes.get(client)
    if client in _probes and not (probe and probe.is_alive()):
        probe = _probes[client] = threading.Thread(target=_probe, args=(client, name), name="lockd-probe", daemon=True)
        probe.start()
        probe.join(PROBE_WAIT_S)
    if client in _probes:
        raise Unavailable("lockd has not responded since an earlier call timed out")
    try:
        yield
    except Unavailable, OutcomeUnknown:
        _probes.setdefault(client, None)
        raise


def _probe(client: LockdClient, name: str) -> None:
    with suppress(LockdError):  # Any other error is an answer, which the next caller should see.
        try:
            client.is_locked(name)
        except Unavailable, OutcomeUnknown:
            return
    _probes.pop(client, None)
