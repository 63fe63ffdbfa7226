"""Simulates programs that use the real Python client, each in a process with a drifting clock.

The programs know nothing of leases or retries. They call the public API, cancel calls at random, and work under a lock
for as long as its object says that it is held. The referee asks that same object what its program believes.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from lockd_client import (
    AsyncLock,
    AsyncLockdClient,
    AsyncSession,
    DeadlockError,
    LimitReached,
    LockLost,
    OutcomeUnknown,
    SessionLost,
    State,
    Unavailable,
    Unsupported,
    UpgradeRefused,
)
from tests.suites.simulation.cells import SEMAPHORES, TREES, cells_of
from tests.suites.simulation.network import Network
from tests.suites.simulation.referee import RHO, Referee, Violation
from tests.suites.simulation.world import Process, World

NAMES = ("a", "b", "e", "f", "h")
"""Only the first two are shared with the clients of `client.py`, whose long waits often block everyone."""
SHORT_TTLS = (2, 2, 3, 6)
LONG_TTL = 120
"""A lease with this TTL outlasts the simulation, so a hold that its client forgets to release stays visible."""
CLEAN_UP_S = 15
"""Once the faults are over, a client's background releases must finish and its lost holds expire within this time."""


class LockBelief:
    """What a lock object tells its program. It implements `referee.Belief`."""

    def __init__(self, process: Process, lock: AsyncLock) -> None:
        self._process, self.lock = process, lock
        self.client, self.token = process.name, lock.token
        self.is_permanent = lock.remaining() == float("inf")
        self._was_lost = self._has_stopped = False

    @property
    def cells(self) -> dict[str, bool]:
        with self._process.as_current():
            return cells_of(self.lock.names, self.lock.held_slots)

    def stands(self) -> bool:
        """Returns whether the lock is held, or is being taken away and its program still has time to stop."""
        with self._process.as_current():
            if self.lock.state is not State.LOST:
                if self._was_lost:
                    raise Violation(f"{self.client} has regained token {self.token} after losing it")
                return True
            self._was_lost = True
            self._has_stopped |= not self.lock.time_to_stop()
            return not self._has_stopped


class PythonProcess:
    """A process with one AsyncLockdClient. A subclass provides the program."""

    def __init__(self, world: World, network: Network, referee: Referee, name: str) -> None:
        self._world, self._network, self._referee, self.name = world, network, referee, name
        self._rng = world.rng
        self.process = Process(world, name, 1 + self._rng.choice((-RHO, 0.0, RHO)))
        self.stopping = self.is_done = False
        self.process.start(self._main())

    def kill(self) -> None:
        self.process.kill()
        self._referee.died(self.name)
        for call in [call for call in self._network.calls if call.client is self.process]:
            call.client_died()

    async def _main(self) -> None:
        addresses = [node.address for node in self._network.nodes.values()]
        self._rng.shuffle(addresses)
        self._client = AsyncLockdClient(endpoints=addresses, timeout=self._timeout())
        await self._program()
        self.is_done = True

    def _timeout(self) -> float:
        return 10

    async def _program(self) -> None:
        raise NotImplementedError


class PythonClient(PythonProcess):
    """A program with a few tasks that take plain locks, alone or in a session."""

    expected_errors: tuple[type[Exception], ...] = (
        DeadlockError,
        LimitReached,
        LockLost,
        OutcomeUnknown,
        SessionLost,
        TimeoutError,
        Unavailable,
        Unsupported,
        UpgradeRefused,
    )
    """Any other error from the client ends the simulation."""

    def _timeout(self) -> float:
        return self._rng.choice((1, 3, 10, 10))

    async def _program(self) -> None:
        self._session: AsyncSession | None = None
        self._sessions: list[AsyncSession] = []
        await asyncio.gather(*(self._live() for _ in range(self._rng.choice((1, 2, 2, 3)))))
        if self._rng.random() < 0.5:  # Otherwise the referee checks that closing the client was enough.
            await self._check_nothing_is_held()
        for session in self._sessions:
            await session.close()
        await self._client.close()
        self.kill()

    async def _live(self) -> None:
        while not self.stopping:
            await asyncio.sleep(self._rng.choice((0.0, 0.15, 0.15)) * self._rng.expovariate(1))
            if not await self._hold(()):
                await asyncio.sleep(self._rng.uniform(0.0, 0.3))

    async def _check_nothing_is_held(self) -> None:
        """Checks that the client leaves no lock behind while it is still open and renewing its sessions."""
        for _ in range(CLEAN_UP_S):
            tokens = [holder.token async for holder in self._client.list(owner=self.name)]
            if not tokens:
                return
            await asyncio.sleep(1)
        raise Violation(f"{self.name} is alive and has left tokens {tokens} behind")

    @contextlib.asynccontextmanager
    async def _trying(self, *limits_s: float) -> AsyncIterator[None]:
        """Runs a block that may fail, and cancels it after a random part of one of these times."""
        try:
            async with asyncio.timeout(self._rng.choice(limits_s) * self._rng.uniform(0.1, 1.0)):
                yield
        except self.expected_errors as error:
            self._referee.counts[f"Python {type(error).__name__}"] += 1

    # -- acquiring

    async def _hold(self, held: tuple[str, ...]) -> bool:
        """Takes a lock, uses it and releases it. Returns False if it was not acquired."""
        lock = await self._acquire(await self._new_lock(held), is_nested=bool(held))
        if lock is None:
            return False
        belief = LockBelief(self.process, lock)
        self._referee.counts["Python grants"] += 1
        self._referee.granted(belief)
        self._check_lease(belief)
        await self._use(belief, held)
        self._referee.given_up(belief)
        await self._end(belief)
        return True

    async def _new_lock(self, held: tuple[str, ...]) -> AsyncLock:
        rng = self._rng
        names = rng.sample([name for name in NAMES if name not in held], rng.choice((1, 1, 1, 2)))
        items = [(name, rng.random() < 0.3) for name in names]
        if rng.random() < 0.15:
            return self._client.lock(names[0], rng.choice(SHORT_TTLS), shared=items[0][1], reentrant=True)
        return self._client.lock_all(items, **await self._lease_options())

    async def _lease_options(self) -> dict[str, Any]:
        rng = self._rng
        options: dict[str, Any] = {"lock_delay": rng.choice((0, 0, 0, 1))}
        if rng.random() < 0.3 and (session := await self._open_session()):
            return options | {"session": session}
        return options | {"ttl": rng.choice((0, LONG_TTL, *SHORT_TTLS)), "auto_renew": rng.random() < 0.85}

    async def _open_session(self) -> AsyncSession | None:
        if self._session is None or self._session.state is State.LOST:
            async with self._trying(10):
                self._session = await self._client.open_session(self._rng.choice(SHORT_TTLS))
                self._sessions.append(self._session)
        return self._session

    async def _acquire(self, lock: AsyncLock, *, is_nested: bool) -> AsyncLock | None:
        wait = self._rng.choice((0, 0.5, 5, -1, -1))
        self._stall(0.01)
        async with self._trying(0.03, 1) if is_nested else self._trying(0.03, 1, 3, 10):
            if await lock.acquire(timeout=wait):
                return lock
        if lock.owned:
            raise Violation(f"{self.name} owns token {lock.token} after a failed acquire()")
        return None

    # -- holding

    async def _use(self, belief: LockBelief, held: tuple[str, ...]) -> None:
        """Perhaps takes another lock or re-enters this one, and then works for a while."""
        spec = belief.lock._holding.spec
        if spec.reentrant and self._rng.random() < 0.5:
            await self._reenter(belief)
        elif self._rng.random() < 0.3 and len(held) < 2 and not self.stopping:
            await self._hold((*held, *(name for name, _ in belief.lock.names)))
        await self._work(belief)

    async def _reenter(self, outer: LockBelief) -> None:
        ((name, is_shared),) = outer.lock.names
        again = self._client.lock(name, outer.lock.ttl, shared=is_shared, reentrant=True)
        lock = await self._acquire(again, is_nested=True)
        if lock is None:
            return
        inner = LockBelief(self.process, lock)
        if inner.token != outer.token and outer.lock.owned:
            raise Violation(f"{self.name} holds token {outer.token} and was granted {inner.token} re-entrantly")
        self._referee.counts["Python re-entries"] += 1
        self._referee.granted(inner)
        await self._work(inner)
        self._referee.given_up(inner)
        await self._release(inner)

    async def _work(self, belief: LockBelief) -> None:
        until = self._world.now + self._rng.choice((0.05, 0.05, 0.3, 1.0, 6.0)) * self._rng.random()
        while belief.stands() and self._world.now < until and not self.stopping:
            self._check_lease(belief)
            if self._rng.random() < 0.1:
                await self._read(belief)
            await asyncio.sleep(min(until - self._world.now, self._rng.uniform(0.05, 0.5)) + 0.001)
        if belief.lock.time_to_stop() is not None:
            self._referee.counts["notices"] += 1

    def _check_lease(self, belief: LockBelief) -> None:
        lock = belief.lock
        if (left_s := lock.remaining()) and not belief.is_permanent:
            lease = lock._holding.lease
            assert lease is not None
            self._referee.relies_on(belief, lease.session_id, self._world.now + left_s / self.process.rate)

    async def _read(self, belief: LockBelief) -> None:
        for name, is_shared in _plain_names(belief.lock)[:1]:
            token = belief.token
            async with self._trying(3):
                tokens = [holder.token for holder in await self._client.holders(name)]
                is_unchanged = token == belief.token and token not in self._referee.stops.overruns
                if is_unchanged and belief.lock.owned:
                    self._referee.read(belief, tokens, is_exclusive=not is_shared)

    # -- releasing

    async def _end(self, belief: LockBelief) -> None:
        await self._release(belief)

    async def _release(self, belief: LockBelief) -> None:
        """Releases a lock with or without waiting, and sometimes checks that the client's next call sees that."""
        lock = belief.lock
        names = [] if lock._holding.spec.reentrant else _plain_names(lock)
        waits = bool(lock.key) or self._rng.random() < 0.5
        self._stall(0.02)
        async with self._trying(0.01, 20, 20, 20):
            try:
                await lock.release(wait=waits)
            except LockLost:
                self._referee.released(belief, held=False)
                raise
            if not waits:
                self._referee.release_sent(belief.token)
            if names and self._rng.random() < 0.5:
                await self._check_released(names[0][0], belief.token)

    async def _check_released(self, name: str, token: int) -> None:
        """Checks that a read or a refusal does not name a released hold, unless the client warns that it failed."""
        logged = len(self.process.warnings)
        if self._rng.random() < 0.5:  # The next call then has a message of its own, which can overtake the release.
            await asyncio.sleep(0.001)
        if self._rng.random() < 0.5:
            holders = await self._client.holders(name)
        else:
            answer = await self._client.try_lock(name, ttl=min(SHORT_TTLS))
            holders = answer.holders
            if answer.acquired:
                await self._client.unlock(answer.token)
        has_failed = any("could not release" in warning for warning in self.process.warnings[logged:])
        if token in [holder.token for holder in holders] and not has_failed:
            raise Violation(f"{self.name} has released token {token}, and its next call shows it as the holder")

    def _stall(self, chance: float) -> None:
        """Sometimes pauses the process after it has started its next call, and before that call is sent."""
        if self._rng.random() < chance and not self.stopping:
            self.process.pause(self._rng.uniform(0.0, 4.0))


def _plain_names(lock: AsyncLock) -> list[tuple[str, bool]]:
    return [pair for pair in lock.names if pair[0] not in (*TREES, *SEMAPHORES)]
