"""Shares the event loop's time fairly among callers."""

import asyncio
from collections import OrderedDict, deque

STARTS_PER_ITERATION = 128
"""At most this many operations start in one event-loop iteration, across all callers and connections."""

BYTES_PER_START = 4096
"""Producing this many bytes of a response uses as much of an iteration's budget as starting one operation."""

RENEWALS = "\0renewals"
"""All callers use this key for renewals. It is served first, so that an overloaded node does not let leases expire."""

RENEWAL_METHODS = ("Renew", "KeepAlive")

RESERVED_STARTS = STARTS_PER_ITERATION // 4
"""Renewals do not take precedence for this part of an iteration's budget, so that they cannot starve other work."""


class FairScheduler:
    """Starts operations round-robin by caller, so that a busy caller cannot delay the others.

    Starting an operation takes CPU time immediately: it is decoded, checked, and answered or submitted to the log. Each
    event-loop iteration therefore has a budget, which lets the node's own work, above all heartbeats, run in between.
    """

    def __init__(self) -> None:
        self._left = STARTS_PER_ITERATION
        self._waiting: OrderedDict[str, deque[asyncio.Future[None]]] = OrderedDict()
        self._is_refill_scheduled = False

    async def take(self, key: str) -> None:
        """Waits until this caller may start an operation."""
        if not self.try_take():
            ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.setdefault(key, deque()).append(ready)
            await ready

    def try_take(self) -> bool:
        """Takes one start from this iteration's budget and returns True, or returns False if the caller has to wait."""
        if not self._is_refill_scheduled:
            self._is_refill_scheduled = True
            asyncio.get_running_loop().call_soon(self._refill)
        if self._waiting or self._left <= 0:
            return False
        self._left -= 1
        return True

    @property
    def left(self) -> int:
        """Returns how many more operations may start in this iteration without passing a waiting caller."""
        return 0 if self._waiting or self._left < 0 else self._left

    def spend(self, starts: int) -> None:
        """Deducts operations that were started from this iteration's budget."""
        self._left -= starts

    def charge(self, answered_bytes: int) -> None:
        """Deducts the cost of producing a response of this size from the budget."""
        self._left -= answered_bytes // BYTES_PER_START

    def exhaust(self) -> None:
        """Exhausts the budget, so that nothing more starts in this iteration."""
        self._left = min(self._left, 0)

    def _refill(self) -> None:
        self._is_refill_scheduled = False
        self._left = min(STARTS_PER_ITERATION, self._left + STARTS_PER_ITERATION)
        while self._waiting and self._left > 0:
            key = RENEWALS if self._left > RESERVED_STARTS and RENEWALS in self._waiting else next(iter(self._waiting))
            queue = self._waiting[key]
            ready = queue.popleft()
            if queue:
                self._waiting.move_to_end(key)
            else:
                del self._waiting[key]
            if not ready.done():
                ready.set_result(None)
                self._left -= 1
        if self._waiting:
            self._is_refill_scheduled = True
            asyncio.get_running_loop().call_soon(self._refill)
