"""Shares the event loop's time fairly among callers."""

import asyncio
from collections import OrderedDict, deque

STARTS_A_TURN = 128
"""Of what callers ask, whoever asks and on however many connections."""

BYTES_A_START = 4096
"""An answer that is made at once takes as much of a turn as so many more."""


class Turns:
    """Callers take turns: one who asks for much does not stand before another.

    A turn is one round of the loop. What is begun in it takes CPU at once: it is decoded, judged and answered, or put
    before the log. Between two turns the node's own work has its: heartbeats above all.
    """

    def __init__(self) -> None:
        self._left = STARTS_A_TURN
        self._waiting: OrderedDict[str, deque[asyncio.Future[None]]] = OrderedDict()
        self._is_renewing = False

    async def take(self, key: str) -> None:
        """Returns when this caller may begin something."""
        if not self.take_at_once():
            begins: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.setdefault(key, deque()).append(begins)
            await begins

    def take_at_once(self) -> bool:
        """Whether something may begin now; else take() waits for it."""
        if not self._is_renewing:
            self._is_renewing = True
            asyncio.get_running_loop().call_soon(self._renew)
        if self._waiting or self._left <= 0:
            return False
        self._left -= 1
        return True

    @property
    def left(self) -> int:
        """How much more may begin now, beside what has had its turn."""
        return 0 if self._waiting or self._left < 0 else self._left

    def spend(self, starts: int) -> None:
        """Of those that are left."""
        self._left -= starts

    def charge(self, answered_bytes: int) -> None:
        """For an answer that was made at once."""
        self._left -= answered_bytes // BYTES_A_START

    def use_up(self) -> None:
        """Nothing more is begun in this turn."""
        self._left = min(self._left, 0)

    def _renew(self) -> None:
        self._is_renewing = False
        self._left = min(STARTS_A_TURN, self._left + STARTS_A_TURN)
        while self._waiting and self._left > 0:
            key, queue = next(iter(self._waiting.items()))
            begins = queue.popleft()
            if queue:
                self._waiting.move_to_end(key)
            else:
                del self._waiting[key]
            if not begins.done():
                begins.set_result(None)
                self._left -= 1
        if self._waiting:
            self._is_renewing = True
            asyncio.get_running_loop().call_soon(self._renew)
