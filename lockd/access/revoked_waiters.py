"""Cancels the waiters of identities that have no valid credential left, because nobody could release their locks."""

import asyncio
from itertools import islice

from lockd.access.authorization import AccessPolicy
from lockd.machine.commands import Cancel
from lockd.machine.outcomes import Outcome
from lockd.raft.api import ReplicaApi
from lockd.raft.errors import RaftError
from lockd.raft.proposals import NODE_QUEUE

SCANS, SCAN_INTERVAL_S = 20, 0.5
"""After a revocation, the node scans for waiters this many times, at this interval. Requests that were in flight are
queued late, and the leader may change.
"""

CANCELS_PER_SCAN = 1000
"""One scan cancels at most this many waiters."""


class RevokedWaiters:
    """Cancels, on the leader, the waiters of revoked identities, whichever node parked them and even if they have a
    session.
    """

    def __init__(self, replica: ReplicaApi, policy: AccessPolicy) -> None:
        self._replica, self._policy = replica, policy
        self._scans_left = 0
        self._next: asyncio.TimerHandle | None = None

    def cancel_all(self) -> None:
        """Cancels the lock requests of revoked identities that are waiting now, and schedules the repeated scans."""
        self._scans_left = SCANS
        if self._next is not None:
            self._next.cancel()
        self._scan()

    def _scan(self) -> None:
        if self._replica.is_leader:
            self._cancel_some()
        self._scans_left -= 1
        self._next = asyncio.get_running_loop().call_later(SCAN_INTERVAL_S, self._scan) if self._scans_left else None

    def _cancel_some(self) -> None:
        known, calls = self._policy.identities(), self._replica.calls
        revoked = (key for key in self._replica.state.waiters if key.caller not in known)
        for key in list(islice(revoked, CANCELS_PER_SCAN)):
            calls.submit(Cancel(call=calls.new_call(), key=key), _ignore, SCANS * SCAN_INTERVAL_S, queue_key=NODE_QUEUE)


def _ignore(_: Outcome | RaftError) -> None:
    """Ignores the outcome of a Cancel. If it failed, the next scan finds the waiter again."""
