"""Cancels the waiters of identities that have no valid credential left, because nobody could release their locks."""

import asyncio

from lockd.access.authorization import Authority
from lockd.machine.commands import Cancel, Key
from lockd.machine.outcomes import Outcome
from lockd.raft.errors import RaftError
from lockd.raft.pending_calls import NODES
from lockd.raft.replica import Replica

LOOKS, EVERY_S = 20, 0.5
"""After a revocation, the node scans for waiters this many times, at this interval. Requests that were in flight are
queued late, and the leader may change.
"""

ENDED_A_LOOK = 1000
"""One scan cancels at most this many waiters."""


class Strays:
    """Cancels, on the leader, the waiters of revoked identities, whichever node parked them and even if they have a
    session.
    """

    def __init__(self, replica: Replica, authority: Authority) -> None:
        self._replica, self._authority = replica, authority
        self._looks = 0
        self._next: asyncio.TimerHandle | None = None

    def end(self) -> None:
        """Scans for the waiters of revoked identities now, and schedules the repeated scans."""
        self._looks = LOOKS
        if self._next is not None:
            self._next.cancel()
        self._look()

    def _look(self) -> None:
        if self._replica.is_leader:
            for key in self._found():
                self._cancel(key)
        self._looks -= 1
        self._next = asyncio.get_running_loop().call_later(EVERY_S, self._look) if self._looks else None

    def _found(self) -> list[Key]:
        known = self._authority.names()
        found = (key for key in self._replica.state.waiters if key.caller not in known)
        return [key for key, _ in zip(found, range(ENDED_A_LOOK), strict=False)]

    def _cancel(self, key: Key) -> None:
        calls = self._replica.calls
        calls.submit(Cancel(call=calls.new_call(), key=key), _heard, LOOKS * EVERY_S, lane=NODES)


def _heard(_: Outcome | RaftError) -> None:
    """Ignores the outcome of a Cancel. If it failed, the next scan finds the waiter again."""
