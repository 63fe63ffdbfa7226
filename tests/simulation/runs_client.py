"""Simulates clients that run work once, and checks what they are told without relying on the model."""

from collections import defaultdict
from collections.abc import Iterable

from lockd_client.proto import lockd_pb2 as pb
from tests.simulation.client import Answer
from tests.simulation.modes_client import ModesClient
from tests.simulation.network import Network
from tests.simulation.referee import Belief, LeaseView, Referee, Violation
from tests.simulation.world import World

LASTING, BRIEF = "d/1", "a"
"""The records of the first lock outlast the simulation. Those of the second expire, and are forgotten."""


class Ledger:
    """Collects what all clients did and were told about the lasting records."""

    def __init__(self) -> None:
        self.finished: set[int] = set()
        """The fencing tokens whose holders have finished their work."""
        self.lost: set[int] = set()
        """The fencing tokens whose holders were told that they could not record their success."""
        self._successes: dict[str, int] = {}
        self._last_grants: defaultdict[str, int] = defaultdict(int)

    def check(self, run: pb.Run) -> None:
        if run.name != LASTING:
            return
        last = self._last_grants[run.key] = max(self._last_grants[run.key], run.token)
        if run.succeeded:
            if run.token not in self.finished or run.token in self.lost:
                raise Violation(f"run {run.key} succeeded with token {run.token}, which failed or was lost")
            if self._successes.setdefault(run.key, run.token) != run.token:
                raise Violation(f"run {run.key} succeeded twice")
        if last > self._successes.get(run.key, last):
            raise Violation(f"run {run.key} was granted token {last} after it had succeeded")


class RunsClient(ModesClient):
    """A client whose requests mostly have a key. All clients move on to a new key every two seconds."""

    def __init__(
        self, world: World, network: Network, referee: Referee, name: str, tickets: list[int], ledger: Ledger
    ) -> None:
        self._ledger = ledger
        super().__init__(world, network, referee, name, tickets)

    async def _hold(self, thread: str, held: tuple[str, ...]) -> None:
        rng = self._rng
        if rng.random() < 0.2:
            await super()._hold(thread, held)
            return
        name, key = rng.choice((LASTING, LASTING, BRIEF)), str(int(self.clock() / 2))
        if name == BRIEF and rng.random() < 0.3:
            await self._forget(key)
        ask = await self._new_ask(thread, [name])
        if ask is None:
            return
        del ask.wants[:]
        ask.name, ask.mode, ask.key, ask.max_attempts = name, pb.ONCE, key, rng.choice((0, 0, 1, 2))
        if name == BRIEF:
            ask.keep_ms = ask.period_ms = rng.choice((1, 1_000))
        elif rng.random() < 0.5:
            ask.schedule, ask.due_in_ms, ask.allowance_ms = "every two seconds", 2_000, rng.choice((0, 500))
        if belief := await self._acquire(ask):
            if rng.random() < 0.1:
                await self._give_back(belief)
                return
            await self._keep(belief, ask.ttl_ms)
            if not (belief.stands() and rng.random() < 0.1 and await self._hand_over(belief)):
                await self._release(belief, ask)

    def _believe(self, ask: pb.LockRequest, answer: Answer) -> Belief | None:
        self._ledger.check(answer.message.run)
        return super()._believe(ask, answer)

    def _belief(self, wants: Iterable[pb.Want], message: pb.LockResponse, lease: LeaseView) -> Belief:
        return super()._belief([pb.Want(name=message.run.name)] if message.run.name else wants, message, lease)

    async def _release(self, belief: Belief, ask: pb.LockRequest, keeps: Belief | None = None) -> None:
        """Releases a hold, and half of the time reports a success, even if the hold has expired."""
        if self._rng.random() < 0.5:
            await super()._release(belief, ask, keeps)
            return
        self._referee.given_up(belief)
        self._ledger.finished.add(belief.token)
        unlock = pb.UnlockRequest(token=belief.token, succeeded=True, request=self._request())
        self._tell(unlock.request)
        answer = await self._ask("Unlock", unlock)
        self._is_answered(unlock.request)
        if isinstance(answer, Answer):
            self._referee.released(belief, answer.message.released)
            self._referee.counts["runs succeeded"] += answer.message.run.succeeded
            self._ledger.check(answer.message.run)
            if ask.key and not answer.message.released:
                self._referee.counts["successes too late"] += 1
                self._ledger.lost.add(belief.token)
                if found := await self._ask_once("ListRuns", pb.ListRunsRequest(name=ask.name)):
                    for run in found.message.runs:
                        self._ledger.check(run)

    async def _give_back(self, belief: Belief) -> None:
        """Releases a hold without having worked under it."""
        self._referee.given_up(belief)
        unlock = pb.UnlockRequest(token=belief.token, unused=True, request=self._request())
        self._tell(unlock.request)
        answer = await self._ask("Unlock", unlock)
        self._is_answered(unlock.request)
        if isinstance(answer, Answer):
            self._referee.released(belief, answer.message.released)
            self._referee.counts["grants given back"] += answer.message.released

    async def _forget(self, key: str) -> None:
        ask = pb.ForgetRunRequest(name=BRIEF, key=key, request=self._request())
        self._tell(ask.request)
        answer = await self._ask("ForgetRun", ask)
        self._is_answered(ask.request)
        self._referee.counts["runs forgotten"] += isinstance(answer, Answer) and answer.message.forgotten
