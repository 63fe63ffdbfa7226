"""A simulated disk: what was written and synced survives a crash, and nothing else."""

import asyncio
from collections.abc import Callable, Iterator, Mapping

from lockd.persistence.memory import MemorySnapshots
from tests.suites.simulation.world import World


class Disk:
    """The store and the snapshot files of one node. They outlive the node's processes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng
        self.records: dict[bytes, bytes] = {}
        self.snapshot_files = MemorySnapshots()
        self.before_loss: dict[bytes, bytes] = {}
        """The records of a lost disk. They count while acknowledgements sent before the loss may still arrive."""
        self.just_lost: dict[bytes, bytes] = {}
        """The records that stopped counting at `forgotten_at`. Answers that depend on them may still be in transit."""
        self.forgotten_at = float("-inf")
        self.will_reopen = self.is_slow = False
        self.slowness = 1.0
        self.sync_s = 0.0
        """About how much longer each write takes. Unless the store `is_slow`, that blocks the whole process."""
        self.deadly = 0.0
        """The probability that the process dies just before or just after a batch is written."""
        self.on_death: Callable[[], None] = lambda: None

    def get(self, key: bytes) -> bytes | None:
        return self.records.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return _scanned(self.records, prefix, start)

    def lose(self) -> None:
        """Replaces the disk by an empty one."""
        self.before_loss, self.records, self.snapshot_files = self.records, {}, MemorySnapshots()

    def forget_loss(self) -> None:
        if self.before_loss:
            self.just_lost, self.forgotten_at, self.before_loss = self.before_loss, self._world.now, {}

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Writes a batch after a delay. A crash in the first half of the delay loses the whole batch."""
        if self.sync_s:
            sync_s = self.sync_s * self._rng.uniform(0.9, 1.1)
            if not self.is_slow:
                self._world.current.pause(sync_s)
            await asyncio.sleep(sync_s)
        await asyncio.sleep(self._delay())
        await self._may_die()
        self.land(batch)
        await self._may_die()
        await asyncio.sleep(self._delay())

    async def _may_die(self) -> None:
        if self._rng.random() < self.deadly:
            self.on_death()
            await asyncio.get_running_loop().create_future()  # a dead process is never resumed

    def land(self, batch: Mapping[bytes, bytes | None]) -> None:
        for key, value in batch.items():
            if value is None:
                self.records.pop(key, None)
            else:
                self.records[key] = value

    def view(self) -> View:
        return View(dict(self.records))

    def _delay(self) -> float:
        spike = 30.0 if self._rng.random() < 0.01 else 1.0
        return self._rng.uniform(0.0001, 0.003) * self.slowness * spike


class CarelessDisk(Disk):
    """A disk that lies: it says that a batch is written when it is only in memory. A crash loses such batches."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._landed: dict[bytes, bytes] = {}
        self._life = 0

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        self.land(batch)
        self._world.later(0.3, self._sync, self._life, dict(self.records))

    def _sync(self, life: int, records: dict[bytes, bytes]) -> None:
        if life == self._life:
            self._landed = records

    def crash(self) -> None:
        self._life += 1
        self.records = dict(self._landed)


def _scanned(records: Mapping[bytes, bytes], prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    return iter(sorted(item for item in records.items() if item[0].startswith(prefix) and item[0] >= start))


class View:
    def __init__(self, records: dict[bytes, bytes]) -> None:
        self._records = records

    def get(self, key: bytes) -> bytes | None:
        return self._records.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return _scanned(self._records, prefix, start)

    def close(self) -> None:
        pass
