"""Simulates an outage that lasts just longer than the TTL, during which every kind of hold is lost.

The cluster clock stands still meanwhile, so the cluster still has those holds when it returns. Each must get its lock
delay all the same, whether its holder releases it late or not at all.
"""

import asyncio
from collections import Counter
from typing import Any

from lockd_client.proto import lockd_pb2 as pb
from tests.simulation.client import Answer, SimClient
from tests.simulation.referee import RHO, LeaseView, Violation
from tests.simulation.run import PATIENCE_S, Simulation

TTL_MS, DELAY_MS = 3_000, 5_000

KINDS: dict[str, dict[str, Any]] = {
    "exclusive": {},
    "shared": {"mode": pb.SHARED},
    "slots": {"mode": pb.SLOTS, "slots": 2},
    "tree": {"mode": pb.EXCLUSIVE_TREE},
    "shared tree": {"mode": pb.SHARED_TREE},
    "run": {"mode": pb.ONCE, "key": "v1"},
    "set": {},
    "re-entrant": {"reentrant": True},
    "converted": {"mode": pb.SHARED},
    "taken over": {},
}
"""The fields of the Lock request with which each kind of hold begins."""


class Contender(SimClient):
    """A client that has one hold of one kind, and a rival's thread that waits for the same lock."""

    def __init__(self, simulation: Simulation, kind: str, *, in_session: bool) -> None:
        self._kind, self._in_session = kind, in_session
        self._lock = f"{kind} {'in a session' if in_session else 'alone'}/"
        self.is_holding = False
        self._lost_at = float("inf")
        super().__init__(simulation.world, simulation.network, simulation.referee, self._lock)

    def _start(self) -> None:
        self.process.start(self._hold_until_lost())

    async def _call(self, method: str, **fields: Any) -> Answer:
        answer = await self._ask(method, getattr(pb, f"{method}Request")(**fields, request=self._request()))
        if not isinstance(answer, Answer):
            raise Violation(f"{self.name}: {method} is refused: {answer.reason.name}")
        return answer

    async def _hold_until_lost(self) -> None:
        session = (await self._call("OpenSession", ttl_ms=TTL_MS)).message.session_id if self._in_session else 0
        token, count = await self._take(session)
        self.process.start(self._wait_as_rival())
        lease = LeaseView(self.clock, session)
        while lease.stands():
            renewal = (
                pb.KeepAliveRequest(session_id=session) if session else pb.RenewRequest(token=token, ttl_ms=TTL_MS)
            )
            answer = await self._attempt("KeepAlive" if session else "Renew", renewal, 1.0)
            if isinstance(answer, Answer) and lease.stands():
                lease.extend(self._deadline(answer, answer.message.lease_remaining_ms))
                self.is_holding = True
            await asyncio.sleep(0.3)
        assert lease.deadline is not None
        self._lost_at = lease.deadline / self._rate
        await self._after_loss(session, token, count)

    async def _take(self, session: int) -> tuple[int, int]:
        """Takes the hold, and returns its fencing token and how often it was acquired."""
        lease = {"session_id": session} if session else {"ttl_ms": TTL_MS}
        how = {**lease, "agent": "holder", "lock_delay_ms": DELAY_MS}
        wants = [pb.Want(name=self._lock), pb.Want(name=f"{self._lock}2")]
        what = {"wants": wants} if self._kind == "set" else {"name": self._lock, **KINDS[self._kind]}
        answer = await self._call("Lock", **what, **how)
        if self._kind == "re-entrant":
            answer = await self._call("Lock", **what, **how)
        elif self._kind == "converted":
            answer = await self._call("Convert", token=answer.message.token, wants=wants)
        elif self._kind == "taken over":
            answer = await self._call("TakeOver", token=answer.message.token, **how)
        assert answer.message.acquired, answer.message
        return answer.message.token, answer.message.count

    async def _after_loss(self, session: int, token: int, count: int) -> None:
        """Does what the Python client does: it leaves the session alone, and releases the hold if the work ends."""
        if self._rng.random() < 0.5:
            self._referee.released_as_lost(token)
            for _ in range(count):
                answer = await self._call("Unlock", token=token, lost=True)
                self._referee.counts["late releases"] += answer.message.released

    async def _wait_as_rival(self) -> None:
        session = (await self._call("OpenSession", ttl_ms=600_000)).message.session_id
        answer = await self._call("Lock", name=self._lock, session_id=session, agent="rival", wait_ms=-1)
        after_s = self._world.now - self._lost_at
        if not answer.message.acquired or after_s < DELAY_MS / 1000 / (1 + RHO):
            raise Violation(f"{self._lock} passed on {after_s:.1f} s after its holder lost it, within its lock delay")
        self._referee.counts["delays kept"] += 1
        self.is_done = True


class OutageSimulation(Simulation):
    """Pauses the nodes, restarts them or cuts them off, until just after every holder has lost its lease."""

    settle_s = 0.0

    def run(self) -> Counter[str]:
        self.clear_faults()
        self.world.run(3.0)
        contenders = [Contender(self, kind, in_session=True) for kind in KINDS]
        contenders += [Contender(self, kind, in_session=False) for kind in KINDS if kind != "re-entrant"]
        self.clients += contenders
        while not all(contender.is_holding for contender in contenders):
            assert self.world.now < PATIENCE_S, "some holds were never granted"
            self.world.run(self.world.now + 0.5)
        self.world.run(self.world.now + self.rng.uniform(0.5, 1.5))
        self._interrupt(TTL_MS / 1000 + self.rng.uniform(0.0, 0.5))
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
