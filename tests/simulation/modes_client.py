"""Simulates clients that also use semaphores, tree locks, conversions and hand-over, and an admin who resizes and asks.

What a client believes to hold is spelled out in cells, one for each slot of each name, so that the referee finds
conflicts without knowing the rules for trees or slots.
"""

import asyncio
from collections.abc import Iterable

from lockd.access.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb
from tests.simulation.client import Answer, SimClient
from tests.simulation.network import Network
from tests.simulation.referee import Belief, LeaseView, Referee, Violation
from tests.simulation.world import World

NAMES = ("a", "d/1", "d/2", "d/e/1")
SEMAPHORES = ("g", "g", "d/g")
TREES = ("d/", "d/", "d/e/")
SLOTS_MAX = 4
TICKET_TTL_MS = 3_000


def cells_of(wants: Iterable[pb.Want]) -> dict[str, bool]:
    """Returns the cells that some wants use, and for each whether it is used exclusively."""
    cells: dict[str, bool] = {}
    for want in wants:
        is_tree = bool(want.tree) or want.mode in (pb.EXCLUSIVE_TREE, pb.SHARED_TREE)
        names = [name for name in (*NAMES, *SEMAPHORES) if name.startswith(want.name)] if is_tree else [want.name]
        has_slots = bool(want.held_slots) or want.mode == pb.SLOTS
        for name in names:
            for slot in want.held_slots if has_slots else range(SLOTS_MAX):
                cell = f"{name}#{slot}"
                cells[cell] = cells.get(cell, False) or has_slots or want.mode in (pb.EXCLUSIVE, pb.EXCLUSIVE_TREE)
    return cells


class ModesClient(SimClient):
    """A client that uses every mode. `tickets` is a shared queue of tasks, which delivers each one twice."""

    not_acquired = SimClient.not_acquired | {Reason.OLDER_NODES}

    def __init__(self, world: World, network: Network, referee: Referee, name: str, tickets: list[int]) -> None:
        self._tickets = tickets
        self._is_recent = ord(name[-1]) % 2 == 0
        """Whether this client sets the fields of machine version 7. About half of them do."""
        super().__init__(world, network, referee, name)

    def _some_wants(self) -> list[pb.Want]:
        wants = [self._some_want() for _ in range(self._rng.choice((1, 1, 1, 2)))]
        return list({want.name: want for want in wants}.values())

    def _some_want(self) -> pb.Want:
        rng, kind = self._rng, self._rng.random()
        if kind < 0.4:
            take, slots = rng.choice((1, 1, 1, 2, 3)), rng.choice((0, 3, 3, SLOTS_MAX, SLOTS_MAX))
            return pb.Want(name=rng.choice(SEMAPHORES), mode=pb.SLOTS, take=take, slots=slots)
        if kind < 0.55:
            return pb.Want(name=rng.choice(TREES), mode=rng.choice((pb.EXCLUSIVE_TREE, pb.SHARED_TREE)))
        return pb.Want(name=rng.choice((*NAMES, *NAMES, "g")), mode=rng.choice((pb.EXCLUSIVE, pb.SHARED)))

    def _belief(self, wants: Iterable[pb.Want], message: pb.LockResponse, lease: LeaseView) -> Belief:
        held = list(message.granted or wants)
        modes = {want.name: want.mode in (pb.EXCLUSIVE, pb.EXCLUSIVE_TREE) for want in held}
        return Belief(self.name, modes, message.token, lease, cells_of(held))

    async def _hold(self, thread: str, held: tuple[str, ...]) -> None:
        """Takes a lock or a ticket, perhaps nests another or converts it, and then releases it or hands it over."""
        ask = await self._new_ask(thread, NAMES)
        if ask is None:
            return
        del ask.wants[:]
        ask.wants.extend(self._some_wants())
        if self._is_recent:
            ask.in_use, ask.global_agent, ask.agent = True, True, ask.agent and f"{self.name}/{ask.agent}"
        belief = await (self._receive(ask) if self._tickets and not held else self._acquire(ask))
        if belief is None:
            return
        if self._rng.random() < 0.4 and len(held) < 2:
            await self._hold(thread, (*held, *belief.names))
        while belief.stands() and self._rng.random() < 0.3:
            belief = await self._convert(belief)
        await self._keep(belief, ask.ttl_ms)
        if not (belief.stands() and self._rng.random() < 0.2 and await self._hand_over(belief)):
            await self._release(belief, pb.LockRequest())

    async def _convert(self, old: Belief) -> Belief:
        """Converts a hold, and returns what the client holds afterwards. Meanwhile it uses what both holds cover."""
        ask = pb.ConvertRequest(token=old.token, wants=self._some_wants(), request=self._request())
        if self._rng.random() < 0.5 and old.names[0] in NAMES:
            ask.wants[0].CopyFrom(
                pb.Want(name=old.names[0], mode=pb.SHARED if old.modes[old.names[0]] else pb.EXCLUSIVE)
            )
            del ask.wants[1:]
        common = {
            cell: is_exclusive and old.cells[cell]
            for cell, is_exclusive in cells_of(ask.wants).items()
            if cell in old.cells
        }
        meanwhile = Belief(self.name, {}, old.token, old.lease, common, is_converting=True)
        self._referee.given_up(old)
        self._referee.believes(meanwhile)
        answer = await self._send_or_cancel("Convert", ask)
        self._referee.given_up(meanwhile)
        new = self._belief((), answer.message, old.lease) if answer and answer.message.acquired else old
        self._referee.counts["refused conversions" if new is old else "conversions"] += 1
        self._referee.believes(new)
        return new

    async def _send_or_cancel(self, method: str, ask: pb.ConvertRequest | pb.TakeOverRequest) -> Answer | None:
        """Sends a Convert or TakeOver, and returns its answer if it took effect. An impatient client cancels it."""
        self._tell(ask.request)
        answer: Answer | Refused | None = await self._attempt(method, ask, self._rng.choice((0.0, 0.02, 1.0)))
        if not isinstance(answer, Answer):
            cancel = (
                await self._ask("Cancel", pb.CancelRequest(request=ask.request)) if self._rng.random() < 0.6 else None
            )
            if isinstance(cancel, Answer) and cancel.message.outcome == pb.GRANTED:
                self._referee.counts["late cancels"] += 1
            if not (isinstance(cancel, Answer) and cancel.message.outcome == pb.CANCELLED):
                answer = await self._ask(method, ask)
        if isinstance(answer, Refused) and answer.reason is Reason.OLDER_NODES:  # an earlier attempt may still arrive
            await self._ask("Cancel", pb.CancelRequest(request=ask.request))
            answer = await self._ask(method, ask)
        self._is_answered(ask.request)
        return answer if isinstance(answer, Answer) and answer.message.outcome in (pb.GRANTED, pb.LOST) else None

    async def _hand_over(self, belief: Belief) -> bool:
        """Stops using a lock and queues its ticket. Returns False if the lock was not detached."""
        self._referee.given_up(belief)
        ask = pb.TakeOverRequest(
            token=belief.token, ttl_ms=TICKET_TTL_MS, owner="ticket", by_holder=self._is_recent, request=self._request()
        )
        answer = await self._send_or_cancel("TakeOver", ask)
        if answer and answer.message.acquired:
            self._tickets += [answer.message.token] * 2
        return answer is not None

    async def _receive(self, like: pb.LockRequest) -> Belief | None:
        """Takes over the next ticket, with the lease and agent of a request that is not sent."""
        like.ttl_ms = 0 if like.session_id else like.ttl_ms or 2_000
        ask = pb.TakeOverRequest(
            token=self._tickets.pop(0),
            ttl_ms=like.ttl_ms,
            session_id=like.session_id,
            agent=like.agent,
            in_use=like.in_use,
            global_agent=like.global_agent,
            owner=self.name,
            lock_delay_ms=like.lock_delay_ms,
            request=like.request,
        )
        answer = await self._send_or_cancel("TakeOver", ask)
        self._referee.counts["tickets taken" if answer else "tickets refused"] += 1
        if answer and answer.message.acquired and not answer.message.granted:
            raise Violation(f"{self.name} took over token {ask.token}, and was not told its locks")
        return self._believe(like, answer) if answer else None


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
