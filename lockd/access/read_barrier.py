"""Lets a node catch up with the cluster before it rejects an access token as unknown."""

import asyncio
from collections.abc import Awaitable, Callable

from lockd.raft.errors import RaftError

BARRIER_S = 1.0
"""A node waits this long for a barrier to commit. Without a leader, it cannot know whether its state is current."""

INTERVAL_S = 0.02
"""The minimum pause between two barriers, so that callers with invalid tokens cannot flood the Raft log."""

type PassBarrier = Callable[[float], Awaitable[object]]
"""Returns once the node has applied everything committed before the call. It takes a timeout in seconds,
and may raise RaftError.
"""


class ReadBarrier:
    """Shares one barrier command among concurrent callers. A caller never relies on a barrier that began before its
    call.
    """

    def __init__(self, pass_barrier: PassBarrier) -> None:
        self._pass_barrier = pass_barrier
        self._asked = self._answered = 0
        self._is_fresh = False
        self._barrier: asyncio.Task[None] | None = None

    async def catch_up(self) -> bool:
        """Waits until this node has applied everything committed before the call, and returns whether
        that succeeded.
        """
        self._asked += 1
        mine = self._asked
        while self._answered < mine:
            if self._barrier is None:
                self._barrier = asyncio.get_running_loop().create_task(self._pass(self._asked))
            await asyncio.wait([self._barrier])
        return self._is_fresh

    async def _pass(self, asked: int) -> None:
        try:
            await self._pass_barrier(BARRIER_S)
            self._is_fresh = True
        except RaftError:
            self._is_fresh = False
        await asyncio.sleep(INTERVAL_S)
        self._answered, self._barrier = asked, None
