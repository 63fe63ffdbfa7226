"""Decides when a node's own state is recent enough to refuse a lock, without a log entry."""

import asyncio
from collections import deque

from lockd.raft.api import ReplicaApi

CHECK_S = 0.005
WAIT_MAX_S = 0.5
"""A follower waits this long for the entries in its log to be committed. After that, the leader has to answer."""


class Freshness:
    """Lets a node apply the entries that it has received before it answers from its own state.

    A leader sends each entry to all followers before it commits it. So a follower that is in touch with the leader, and
    has applied its whole log, lacks only entries that are still on the network. The worst result is a needless refusal.
    """

    def __init__(self, replica: ReplicaApi, silence_max_ms: int) -> None:
        """A follower that has not heard from its leader for `silence_max_ms` no longer answers by itself."""
        self._replica, self._silence_max_ms = replica, silence_max_ms
        self._waiting: deque[tuple[int, float, asyncio.Future[bool]]] = deque()
        """The log index that each caller waits for, its deadline and its future, in order of arrival."""

    @property
    def has_leader(self) -> bool:
        """Whether this node leads, or has heard from the leader recently."""
        return self._replica.reaches_leader and self._replica.news_age_ms <= self._silence_max_ms

    async def catch_up(self) -> bool:
        """Waits until this node has applied the entries in its log, and returns whether its state is recent."""
        if not self.has_leader:
            return False
        log = self._replica.log
        index = log.commit if self._replica.is_leader else log.last
        if log.applied >= index:
            return True
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_later(CHECK_S, self._check)
        is_applied: asyncio.Future[bool] = loop.create_future()
        self._waiting.append((index, loop.time() + WAIT_MAX_S, is_applied))
        return await is_applied

    def _check(self) -> None:
        loop, applied = asyncio.get_running_loop(), self._replica.log.applied
        while self._waiting:
            index, deadline, is_applied = self._waiting[0]
            if applied < index and loop.time() < deadline:
                loop.call_later(CHECK_S, self._check)
                return
            self._waiting.popleft()
            if not is_applied.done():
                is_applied.set_result(applied >= index)
