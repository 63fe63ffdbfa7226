"""What is done for the history in the background, one thing at a time."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine

import structlog

from lockd.raft.errors import CodecError, LinkError
from lockd.raft.history.backfill import ASKED_FOR, handed_on, inherit
from lockd.raft.history.pruning import Bounds, Pruning
from lockd.raft.history.recorder import History
from lockd.raft.journal import OpenBatch
from lockd.raft.ports import Link

log = structlog.get_logger("lockd.raft.history.upkeep")

PAUSE_S = 0.01
"""After each step, so that it is written, and that others have their turn."""

ASK_EVERY_S = 5.0
LOOK_EVERY_S = 0.1


class Upkeep:
    def __init__(
        self,
        history: History,
        link: Link,
        bounds: Bounds,
        batch: OpenBatch,
        wake: Callable[[], None],
    ) -> None:
        """batch and wake: of the replica, which writes what the history has to write with what else there is."""
        self._history, self._link = history, link
        self._batch, self._wake = batch, wake
        self._pruning = Pruning(history, bounds)
        self._busy = False
        self._gaps = history.gaps
        self._asked: set[int] = set()
        """Peers that have nothing more to give."""
        self._ask_at = self._look_at = 0.0

    def next(self, now: float, connected: set[int]) -> Coroutine[None, None, None] | None:
        """What is to be done now, if anything."""
        if self._busy or now < self._look_at:
            return None
        self._look_at = now + LOOK_EVERY_S
        if self._pruning.is_due:
            self._busy = True
            return self._prune()
        head = self._history.head
        if self._history.gaps != self._gaps:
            self._gaps = self._history.gaps
            self._asked.clear()
        self._asked &= connected
        if head.begin <= head.first or now < self._ask_at or not connected - self._asked:
            return None
        self._busy, self._ask_at = True, now + ASK_EVERY_S
        return self._inherit(min(connected - self._asked))

    def serve(self, asked_for: bytes) -> AsyncIterator[bytes] | None:
        """For a peer that asks for this in place of a snapshot."""
        return handed_on(self._history) if asked_for == ASKED_FOR else None

    async def _prune(self) -> None:
        try:
            async for _ in self._pruning.changes():
                await self._step()
        finally:
            self._busy = False

    async def _inherit(self, peer: int) -> None:
        try:
            async for is_ahead in inherit(self._history, self._link, peer):
                if not is_ahead:
                    return
                await self._step()
            self._asked.add(peer)
            self._pruning.begin_again()
        except (LinkError, CodecError) as error:
            log.debug("history not fetched", peer=peer, reason=str(error))
        finally:
            self._busy = False

    async def _step(self) -> None:
        self._batch.urgent = True
        self._wake()
        await asyncio.sleep(PAUSE_S)
        await self._history.at_rest.wait()  # whatever holds a write up would hold up the loop that asks for a view
