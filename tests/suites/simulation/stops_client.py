"""Simulates operators who tell holders to stop, and holders that learn of it only when they renew their leases."""

import asyncio
import math
from collections.abc import Iterable

from lockd_client.proto import lockd_pb2 as pb
from tests.suites.simulation.client import NAMES, Answer, Hold, LeaseView, SimClient
from tests.suites.simulation.network import Network
from tests.suites.simulation.referee import RHO, Referee, Violation
from tests.suites.simulation.world import World


class StopsClient(SimClient):
    """A client that works under its locks. Once it learns that one is being taken away, it winds that work down.

    Unlike the Python client, it has no stream for notices, so it depends on what the answers to its renewals say.
    """

    def __init__(self, world: World, network: Network, referee: Referee, name: str) -> None:
        self._taken: set[int] = set()
        self._working: list[Hold] = []
        super().__init__(world, network, referee, name)

    def _on_taken(self, tokens: Iterable[int]) -> None:
        for token in [token for token in tokens if token not in self._taken]:
            if token not in self._referee.stops.wanted:
                raise Violation(f"{self.name} is told to give up token {token}, which nobody wants")
            self._taken.add(token)
            for belief in self._working:
                if belief.token == token:  # the session's later renewals no longer count for this hold
                    belief.lease = self._lease_until(belief.lease, belief.lease.deadline)

    def _lease_until(self, lease: LeaseView, deadline: float | None) -> LeaseView:
        copy = LeaseView(self.clock, lease.session)
        copy.deadline = deadline
        return copy

    def _belief(self, wants: Iterable[pb.Want], message: pb.LockResponse, lease: LeaseView) -> Hold:
        if message.token in self._taken:  # the answer to a renewal has overtaken the grant
            lease = self._lease_until(lease, -math.inf)
        self._working.append(super()._belief(wants, message, lease))
        return self._working[-1]

    async def _hold(self, thread: str, held: tuple[str, ...]) -> None:
        ask = await self._new_ask(thread, self._rng.sample(NAMES, self._rng.choice((1, 1, 2))))
        if ask is None:
            return
        ask.in_use = True
        if not ask.session_id:  # without a lease, nothing could tell this client
            ask.ttl_ms = ask.ttl_ms or 2_000
        await self._work(ask, may_reenter=bool(ask.session_id) and len(ask.wants) == 1)

    async def _work(self, ask: pb.LockRequest, *, may_reenter: bool) -> None:
        belief = await self._acquire(ask)
        if belief is None:
            return
        if may_reenter and self._rng.random() < 0.5:
            again = pb.LockRequest()
            again.CopyFrom(ask)
            again.reentrant, again.attempt, again.wait_ms = True, 0, 0
            again.request.CopyFrom(self._request())
            await self._work(again, may_reenter=False)
        until = self.clock() + self._rng.choice((0.3, 2.0, 8.0)) * self._rng.random()
        while belief.stands() and self.clock() < until and belief.token not in self._taken and not self.stopping:
            await (self._renew(belief, ask.ttl_ms) if ask.ttl_ms else asyncio.sleep(0.05))
        if belief.token in self._taken:
            await asyncio.sleep(self._rng.choice((0.02, 0.5, 6.0)) * self._rng.random())
        self._working.remove(belief)
        await self._release(belief, pb.LockRequest())


class StopOperator(SimClient):
    """An operator who tells holders to stop, and sometimes loses patience with them."""

    def __init__(self, world: World, network: Network, referee: Referee) -> None:
        super().__init__(world, network, referee, "stop operator")

    def _start(self) -> None:
        self.threads = 3
        for _ in range(self.threads):
            self.process.start(self._live("stop operator"))

    async def _live(self, thread: str) -> None:
        while not self.stopping:
            await asyncio.sleep(self._rng.uniform(0.05, 1.0))
            page = await self._ask_once("List", pb.ListRequest(limit=1000))
            if page and (holders := [holder for holder in page.message.holders if holder.in_use]):
                await self._stop(self._rng.choice(holders))
        self.threads -= 1
        self.is_done = not self.threads

    async def _stop(self, holder: pb.Holder) -> None:
        stop_ms, force = self._rng.choice((300, 1_000, 4_000, 4_000, -1)), self._rng.random() < 0.5
        ask = pb.UnlockRequest(token=holder.token, force=force, stop_ms=stop_ms, request=self._request())
        self._referee.stop_wanted(holder.token, math.inf if stop_ms < 0 else (stop_ms - 1) / 1000 / (1 + RHO))
        self._tell(ask.request)
        is_impatient = self._rng.random() < 0.3
        while isinstance(answer := await self._ask("Unlock", ask), Answer) and not self.stopping:
            message = answer.message
            if message.outcome != pb.STOPPING:
                if message.told_to_stop:
                    may_run_s = math.inf if message.may_run_ms < 0 else message.may_run_ms / 1000
                    self._referee.stop_reported(holder.token, is_confirmed=message.confirmed, may_run_s=may_run_s)
                break
            await asyncio.sleep(self._rng.uniform(0.02, 0.5))
            if is_impatient:
                is_impatient = False
                await self._end_at_once(holder)
        self._is_answered(ask.request)

    async def _end_at_once(self, holder: pb.Holder) -> None:
        """Ends a hold that is stopping in one of the ways that must not pass for its holder's confirmation."""
        if holder.session_id and self._rng.random() < 0.4:
            self._referee.stops.closed.add(holder.session_id)
            await self._ask("CloseSession", pb.CloseSessionRequest(session_id=holder.session_id))
            return
        self._referee.stop_wanted(holder.token, 0.0)
        ask = pb.UnlockRequest(token=holder.token, force=self._rng.random() < 0.3, request=self._request())
        self._tell(ask.request)
        await self._ask("Unlock", ask)
        self._is_answered(ask.request)
