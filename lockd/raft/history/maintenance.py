"""Prunes and backfills the history in the background, one job at a time."""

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
"""The pause after each step of a job, during which its changes are written and other tasks run."""

ASK_EVERY_S = 5.0
LOOK_EVERY_S = 0.1


class Upkeep:
    """Schedules the history's background jobs, and has the replica write their changes."""

    def __init__(
        self,
        history: History,
        link: Link,
        bounds: Bounds,
        batch: OpenBatch,
        wake: Callable[[], None],
    ) -> None:
        self._history, self._link = history, link
        self._batch, self._wake = batch, wake
        self._pruning = Pruning(history, bounds)
        self._busy = False
        self._gaps = history.gaps
        self._asked: set[int] = set()
        """The peers whose history has already been copied."""
        self._ask_at = self._look_at = 0.0

    def next(self, now: float, connected: set[int]) -> Coroutine[None, None, None] | None:
        """Returns a coroutine for the job that is due now, or None."""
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
        """Returns the history's chunks if a peer's snapshot request asks for the history, and otherwise None."""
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
        await self._history.at_rest.wait()  # opening a view during a slow write would block the event loop
