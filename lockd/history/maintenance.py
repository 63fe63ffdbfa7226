"""Backfills, sorts and prunes the history in the background, one job at a time."""

import asyncio
import struct
from collections.abc import AsyncIterator, Callable, Coroutine
from math import inf

import structlog

from lockd.history.backfill import PeerBehind, backfill
from lockd.history.pruning import Pruning
from lockd.history.recorder import History
from lockd.history.sorting import sort
from lockd.raft.errors import CodecError, LinkError
from lockd.raft.journal import WriteBatch
from lockd.raft.ports import PeerLink

log = structlog.get_logger("lockd.raft.history.upkeep")

PAUSE_S = 0.01
"""The pause after each step of a job, during which its changes are written and other tasks run."""

BACKFILL_EVERY_S = 5.0
POLL_EVERY_S = 0.1
SORT_EVERY_S = 1.0

BACKFILL_WAIT_S = 60.0
"""Sorting waits this long for a gap to be filled, because a hold looks routine while its waiters' rows are missing."""

RETRY_DAMAGED_S = 3600.0


class Maintenance:
    """Schedules the history's background jobs, and has the replica write their changes."""

    def __init__(self, history: History, link: PeerLink, batch: WriteBatch, wake: Callable[[], None]) -> None:
        self._history, self._link = history, link
        self._batch, self._wake = batch, wake
        self._pruning = Pruning(history)
        self._busy = False
        self._restarts = 0
        self._copied_from: set[int] = set()
        """The peers whose history has already been copied."""
        self._tried_at: dict[int, float] = {}
        self._backfill_at = self._poll_at = self._sort_at = self._backfill_deadline = 0.0

    def next_job(self, now: float, connected: set[int]) -> Coroutine[None, None, None] | None:
        """Returns a coroutine for the job that is due now, or None."""
        if self._busy or now < self._poll_at:
            return None
        self._poll_at, history = now + POLL_EVERY_S, self._history
        if history.restarts != self._restarts:
            self._restarts, self._backfill_deadline = history.restarts, now + BACKFILL_WAIT_S
            self._copied_from.clear()
        self._copied_from &= connected
        sources = sorted(connected - self._copied_from)
        may_fill = history.summary.gaps and (sources or not connected)
        if may_fill and sources and now >= self._backfill_at:
            peer = min(sources, key=lambda each: self._tried_at.get(each, -inf))
            self._tried_at[peer], self._backfill_at = now, now + BACKFILL_EVERY_S
            job = self._backfill(peer)
        elif history.has_unsorted and now >= self._sort_at and not (may_fill and now < self._backfill_deadline):
            self._sort_at = now + SORT_EVERY_S
            job = sort(history)
        elif self._pruning.is_due:
            job = None
        else:
            return None
        self._busy = True
        return self._run(job)

    async def _run(self, job: AsyncIterator[None] | None) -> None:
        """Runs a job, and then prunes if that is due, so that other jobs cannot starve pruning."""
        try:
            if job:
                await self._write(job)
            if self._pruning.is_due:
                await self._write(self._pruning.changes())
        except (CodecError, struct.error, ArithmeticError, LookupError, TypeError, ValueError) as error:
            # Locks do not depend on the history, and all nodes have the same rows. Only a failing store stops the node.
            log.error("history not maintained", reason=repr(error))
            self._poll_at += RETRY_DAMAGED_S
        finally:
            self._busy = False

    async def _backfill(self, peer: int) -> AsyncIterator[None]:
        try:
            async for _ in backfill(self._history, self._link, peer):
                yield
            self._copied_from.add(peer)
        except (LinkError, CodecError, PeerBehind) as error:
            log.debug("history not fetched", peer=peer, reason=str(error))

    async def _write(self, changes: AsyncIterator[None]) -> None:
        async for _ in changes:
            self._batch.urgent = True
            self._wake()
            await asyncio.sleep(PAUSE_S)
            await self._history.write_done.wait()  # A job must not produce changes faster than the disk takes them.
