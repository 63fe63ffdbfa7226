"""Simulates an outage that lasts just longer than the TTL, during which every kind of hold is lost.

The cluster clock stands still meanwhile, so the cluster still has those holds when it returns. Each must get its lock
delay all the same, whether its holder releases it late or not at all. The holders run the real Python client.
"""

import contextlib
from collections import Counter
from typing import Any

from lockd_client import AsyncLock, LockLost
from tests.suites.simulation.python_client import LONG_TTL, PythonProcess
from tests.suites.simulation.referee import RHO, Violation
from tests.suites.simulation.run import PATIENCE_S, Simulation

TTL_S, DELAY_S = 3, 5

KINDS = ("exclusive", "shared", "slots", "tree", "shared tree", "set", "converted", "taken over")
"""These kinds of hold are tried both with a TTL of their own and in a session."""
KINDS_WITHOUT_SESSION = ("run", "re-entrant")


class Contender(PythonProcess):
    """A program that has one hold of one kind, and a rival's task that waits for the same lock."""

    def __init__(self, simulation: Simulation, kind: str, *, in_session: bool) -> None:
        self._kind, self._in_session = kind, in_session
        self.is_holding = False
        self._lost_at = float("inf")
        name = f"{kind} {'in a session' if in_session else 'alone'}/"
        super().__init__(simulation.world, simulation.network, simulation.referee, name)

    async def _program(self) -> None:
        options: dict[str, Any] = {"ttl": TTL_S, "lock_delay": DELAY_S}
        if self._in_session:
            options["session"] = await self._client.open_session(TTL_S)
        lock = await self._take(options)
        rival = self.process.start(self._wait_as_rival())
        self.is_holding = True
        await lock.lost.wait()
        self._lost_at = self._world.now
        if self._rng.random() < 0.5:  # The work ends, and the program leaves its `with` blocks.
            for _ in range(2 if self._kind == "re-entrant" else 1):
                with contextlib.suppress(LockLost):
                    await lock.release()
        if self._in_session:
            await options["session"].close()
        await rival

    async def _take(self, options: dict[str, Any]) -> AsyncLock:
        client, kind, name = self._client, self._kind, self.name
        pair = [name, f"{name}2"]
        if kind == "slots":
            lock = client.semaphore(name, slots=2, **options)
        elif kind == "run":
            lock = client.run_lock(name, "v1", **options)
        elif kind == "set":
            lock = client.lock_all(pair, **options)
        else:
            is_shared = kind in ("shared", "shared tree", "converted")
            lock = client.lock(name, shared=is_shared, tree="tree" in kind, reentrant=kind == "re-entrant", **options)
        await lock.acquire()
        if kind == "re-entrant":
            await lock.acquire()
        elif kind == "converted":
            assert await lock.convert(pair)
        elif kind == "taken over":
            lock = client.take_over(await lock.detach(TTL_S), **options)
            await lock.acquire()
        return lock

    async def _wait_as_rival(self) -> None:
        async with self._client.lock(self.name, LONG_TTL):
            after_s = self._world.now - self._lost_at
        if after_s < DELAY_S / (1 + RHO):
            raise Violation(f"{self.name} passed on {after_s:.1f} s after its holder lost it, within its lock delay")
        self._referee.counts["delays kept"] += 1


class OutageSimulation(Simulation):
    """Pauses the nodes, restarts them or cuts them off, until just after every holder has lost its lease."""

    settle_s = 0.0

    def run(self) -> Counter[str]:
        self.clear_faults()
        self.world.run(3.0)
        contenders = [Contender(self, kind, in_session=True) for kind in KINDS]
        contenders += [Contender(self, kind, in_session=False) for kind in (*KINDS, *KINDS_WITHOUT_SESSION)]
        self.clients += contenders
        while not all(contender.is_holding for contender in contenders):
            assert self.world.now < PATIENCE_S, "some holds were never granted"
            self.world.run(self.world.now + 0.5)
        self.world.run(self.world.now + self.rng.uniform(0.5, 1.5))
        self._interrupt(TTL_S + self.rng.uniform(0.0, 0.5))
        self._await_clients(self.clients)
        return self.referee.counts

    def _interrupt(self, outage_s: float) -> None:
        names = self._names()
        for node in self.nodes:
            match self.seed % 3:
                case 0:
                    node.process.pause(outage_s)
                case 1:
                    node.kill()
                case _:
                    self._cut_both_ways(node.name, names)
        self.world.later(outage_s, self.clear_faults)

    def _cut_both_ways(self, one: str, names: list[str]) -> None:
        self.network.cut |= {(one, other) for other in names} | {(other, one) for other in names}
