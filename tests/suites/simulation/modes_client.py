"""Simulates programs that also use semaphores, tree locks, conversions and hand-over, and an admin who resizes."""

import asyncio

from lockd_client import AsyncLock, Slots, TooFewSlots, Tree
from lockd_client.proto import lockd_pb2 as pb
from tests.suites.simulation.cells import NAMES, SEMAPHORES, SLOTS_MAX, TREES
from tests.suites.simulation.client import Answer, SimClient
from tests.suites.simulation.network import Network
from tests.suites.simulation.python_client import SHORT_TTLS, LockBelief, PythonClient
from tests.suites.simulation.referee import Referee, Violation
from tests.suites.simulation.world import World

TICKET_TTL_S = 3

Item = tuple[str, bool] | Slots | Tree


class ModesClient(PythonClient):
    """A program that uses every mode. `tickets` is a shared queue of tasks, which delivers each one twice."""

    expected_errors = (*PythonClient.expected_errors, TooFewSlots)

    def __init__(self, world: World, network: Network, referee: Referee, name: str, tickets: list[int]) -> None:
        self._tickets = tickets
        super().__init__(world, network, referee, name)

    def _some_items(self) -> list[Item]:
        return list(dict(self._some_item() for _ in range(self._rng.choice((1, 1, 1, 2)))).values())

    def _some_item(self) -> tuple[str, Item]:
        """Returns a name, and a request for it."""
        rng, kind = self._rng, self._rng.random()
        if kind < 0.4:
            name = rng.choice(SEMAPHORES)
            return name, Slots(name, rng.choice((None, 3, 3, SLOTS_MAX, SLOTS_MAX)), rng.choice((1, 1, 1, 2, 3)))
        if kind < 0.55:
            name = rng.choice(TREES)
            return name, Tree(name, rng.random() < 0.5)
        name = rng.choice((*NAMES, *NAMES, "g"))
        return name, (name, rng.random() < 0.5)

    async def _new_lock(self, held: tuple[str, ...]) -> AsyncLock:
        options = await self._lease_options()
        if self._tickets and not held:
            options["ttl"] = options.get("ttl") or self._rng.choice(SHORT_TTLS)
            return self._client.take_over(self._tickets.pop(0), **options)
        return self._client.lock_all(self._some_items(), **options)

    async def _acquire(self, lock: AsyncLock, *, is_nested: bool) -> AsyncLock | None:
        acquired = await super()._acquire(lock, is_nested=is_nested)
        if ticket := lock._holding.spec.ticket:
            self._referee.counts["tickets taken" if acquired else "tickets refused"] += 1
            if acquired and not lock.names:
                raise Violation(f"{self.name} took over token {ticket}, and was not told its locks")
        return acquired

    async def _work(self, belief: LockBelief) -> None:
        while belief.stands() and not belief.lock.key and self._rng.random() < 0.3:
            await self._convert(belief)
        await super()._work(belief)

    async def _convert(self, belief: LockBelief) -> None:
        """Converts a hold. The program goes on using whatever its lock object says that it holds meanwhile."""
        lock, items = belief.lock, self._some_items()
        if self._rng.random() < 0.5 and lock.names and lock.names[0][0] in NAMES:
            name, is_shared = lock.names[0]
            items = [(name, not is_shared)]
        async with self._trying(0.03, 0.3, 10):
            is_converted = await lock.convert(items)
            self._referee.counts["conversions" if is_converted else "refused conversions"] += 1
            if lock.token != belief.token:
                raise Violation(f"{self.name} has token {lock.token} after a conversion, instead of {belief.token}")
        self._referee.check_beliefs()

    async def _end(self, belief: LockBelief) -> None:
        if belief.stands() and self._rng.random() < 0.2:
            await self._hand_over(belief)
        else:
            await super()._end(belief)

    async def _hand_over(self, belief: LockBelief) -> None:
        """Queues the ticket of a lock. The release frees the lock only if it could not be detached."""
        async with self._trying(0.03, 0.3, 10):
            self._tickets += [await belief.lock.detach(TICKET_TTL_S)] * 2
        async with self._trying(20):
            await belief.lock.release()


class SizeOperator(SimClient):
    """An admin who changes the sizes of semaphores while they are in use, and asks holders for their locks."""

    def __init__(self, world: World, network: Network, referee: Referee) -> None:
        super().__init__(world, network, referee, "size operator")

    def _start(self) -> None:
        self.threads = 1
        self.process.start(self._live("size operator"))

    async def _live(self, thread: str) -> None:
        while not self.stopping:
            await asyncio.sleep(self._rng.uniform(0.1, 3.0))
            size = self._rng.choice((0, 1, 2, 3, SLOTS_MAX, SLOTS_MAX))
            ask = pb.SetSizeRequest(name=self._rng.choice(SEMAPHORES), size=size, request=self._request())
            self._tell(ask.request)
            self._referee.counts["sizes changed"] += isinstance(await self._ask("SetSize", ask), Answer)
            self._is_answered(ask.request)
            token = max(1, self._referee.last_token - size % 3)  # an older token may have been converted since
            await self._ask_once("Ask", pb.AskRequest(token=token, name=ask.name if size % 2 else "", reason="deploy"))
        self.is_done = True
