"""Finds out whether a cluster has run records."""

import weakref

from lockd_client import LockdClient, Unsupported

RECORDS_SINCE = 8
"""The machine version that introduced run records."""

_confirmed: weakref.WeakSet[LockdClient] = weakref.WeakSet()


def require_records(client: LockdClient) -> None:
    """Raises Unsupported if the cluster is too old. A partly upgraded cluster would take seconds to refuse a key."""
    if client not in _confirmed:
        if 0 < (version := client.status().version_in_force) < RECORDS_SINCE:
            raise Unsupported(f"run records need machine version {RECORDS_SINCE}, and the cluster has {version}")
        if version:
            _confirmed.add(client)
