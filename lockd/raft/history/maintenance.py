"""Prunes and backfills the history in the background, one job at a time."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine

import structlog

from lockd.raft.errors import CodecError, LinkError
from lockd.raft.history.backfill import HISTORY_ID, backfill, export
from lockd.raft.history.pruning import Pruning, Retention
from lockd.raft.history.recorder import History
from lockd.raft.journal import WriteBatch
from lockd.raft.ports import Link

log = structlog.get_logger("lockd.raft.history.upkeep")

PAUSE_S = 0.01
"""The pause after each step of a job, during which its changes are written and other tasks run."""

BACKFILL_EVERY_S = 5.0
POLL_EVERY_S = 0.1


class Maintenance:
    """Schedules the history's background jobs, and has the replica write their changes."""

    def __init__(
        self,
        history: History,
        link: Link,
        retention: Retention,
        batch: WriteBatch,
        wake: Callable[[], None],
    ) -> None:
        self._history, self._link = history, link
        self._batch, self._wake = batch, wake
        self._pruning = Pruning(history, retention)
        self._busy = False
        self._gaps = history.gaps
        self._copied_from: set[int] = set()
        """The peers whose history has already been copied."""
        self._backfill_at = self._poll_at = 0.0

    def next_job(self, now: float, connected: set[int]) -> Coroutine[None, None, None] | None:
        """Returns a coroutine for the job that is due now, or None."""
        if self._busy or now < self._poll_at:
            return None
        self._poll_at = now + POLL_EVERY_S
        if self._pruning.is_due:
            self._busy = True
            return self._prune()
        head = self._history.head
        if self._history.gaps != self._gaps:
            self._gaps = self._history.gaps
            self._copied_from.clear()
        self._copied_from &= connected
        if head.begin <= head.first or now < self._backfill_at or not connected - self._copied_from:
            return None
        self._busy, self._backfill_at = True, now + BACKFILL_EVERY_S
        return self._backfill(min(connected - self._copied_from))

    def serve(self, sha256: bytes) -> AsyncIterator[bytes] | None:
        """Returns the history's chunks if a peer's snapshot request asks for the history, and otherwise None."""
        return export(self._history) if sha256 == HISTORY_ID else None

    async def _prune(self) -> None:
        try:
            async for _ in self._pruning.changes():
                await self._step()
        finally:
            self._busy = False

    async def _backfill(self, peer: int) -> None:
        try:
            async for is_ahead in backfill(self._history, self._link, peer):
                if not is_ahead:
                    return
                await self._step()
            self._copied_from.add(peer)
            self._pruning.reset()
        except (LinkError, CodecError) as error:
            log.debug("history not fetched", peer=peer, reason=str(error))
        finally:
            self._busy = False

    async def _step(self) -> None:
        self._batch.urgent = True
        self._wake()
        await asyncio.sleep(PAUSE_S)
        await self._history.write_done.wait()  # opening a view during a slow write would block the event loop
