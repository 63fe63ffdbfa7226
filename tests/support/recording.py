"""Runs a state machine and its history in simulated time, so that a node can then start with hours of history."""

import asyncio
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from lockd.config.values import HistoryLimits
from lockd.history.pruning import Pruning
from lockd.history.recorder import History
from lockd.machine import commands as c
from lockd.machine.apply import VERSION, apply
from lockd.machine.outcomes import EventKind
from lockd.machine.state import State
from lockd.machine.tables import Change, NodeLease
from lockd.persistence.open_store import open_store
from lockd.raft.codec import encode_change
from lockd.raft.ports import Store
from tests.machine.driver import FOREVER, LIFE, lock, unlock
from tests.support.night import MINUTE_MS

HUNG = "invoices@batch1:977"


class Recording:
    """Applies commands, and records and prunes their history as a replica does. It stores no locks and no log."""

    def __init__(self, store: Store, from_unix_ms: int, retention: HistoryLimits | None = None) -> None:
        self.store, self.state, self._offset_ms = store, State(), from_unix_ms
        self.state.put_node(NodeLease(1, LIFE, FOREVER))
        self.history = History(store, self.state, _run_at_once, retention or HistoryLimits())
        self._pruning = Pruning(self.history)
        self.outage(0)

    def entry(self, at_ms: int, *commands: c.Command) -> list[int]:
        """Applies commands at this time on the cluster's clock, and returns the fencing tokens that were granted."""
        epoch = self.state.scalars.epoch
        wall_ms = self._offset_ms + at_ms
        applied = apply(self.state, c.Batch(epoch=epoch, stamp_ms=at_ms, commands=commands, wall_ms=wall_ms), epoch)
        self.history.record(applied, self.state, wall_ms)
        return [event.token for event in applied.events if event.kind is EventKind.GRANTED]

    def outage(self, length_ms: int) -> None:
        """Lets this much time pass after the last entry, and then starts the term of a new leader."""
        epoch = self.state.scalars.epoch + 1
        apply(self.state, c.BeginEpoch(epoch=epoch, version=VERSION), epoch)
        self._offset_ms += length_ms
        self.entry(self.state.scalars.clock_ms + 1)

    async def save(self) -> None:
        """Writes the history, and prunes it if that is due."""
        self.state.take_changes()
        await self._write()
        if self._pruning.is_due:
            async for _ in self._pruning.changes():
                await self._write()

    async def _write(self) -> None:
        scalars = replace(self.state.scalars, epoch=0)  # A node without a log starts again at the first term.
        await self.store.write(self.history.take() | dict([encode_change(Change("scalars", None, scalars))]))
        self.history.written()


async def _run_at_once(work: Callable[[], Any]) -> Any:
    return work()


def write_troubled_night(data_dir: Path) -> None:
    """Writes eight hours in which a hung job turns 11 runs away, and another job waits across a 27-minute outage."""
    data_dir.mkdir(mode=0o700, parents=True)
    with closing(open_store(data_dir / "store", node_id=1)) as store:
        night = Recording(store, int(1000 * time.time()) - 480 * MINUTE_MS)
        (token,) = night.entry(60 * MINUTE_MS, lock("cron/invoices", owner=HUNG, reason="send invoices"))
        for minute in range(75, 240, 15):
            night.entry(minute * MINUTE_MS, lock("cron/invoices", owner=f"invoices@batch2:{minute}"))
        night.entry(238 * MINUTE_MS, unlock(token))
        (token,) = night.entry(270 * MINUTE_MS, lock("db/orders", owner="load@batch3:512", reason="nightly load"))
        night.entry(290 * MINUTE_MS, lock("db/orders", owner="export@web3:1207", wait_ms=-1))
        night.entry(320 * MINUTE_MS)
        night.outage(27 * MINUTE_MS)
        (token,) = night.entry(350 * MINUTE_MS, unlock(token))
        night.entry(380 * MINUTE_MS, unlock(token))
        night.state.drop_node(*night.state.nodes)  # The cluster is idle from here on.
        night.entry(453 * MINUTE_MS)
        asyncio.run(night.save())
