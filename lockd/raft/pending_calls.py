"""This node's calls: their commands go to the leader, as often as it takes, and their answers come back."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from lockd.clock import Clock
from lockd.machine.commands import Acquire, Barrier, Call, Command, Key, OpenNode, Withdraw
from lockd.machine.constants import WAIT_GRACE_MS
from lockd.machine.outcomes import Answer, Granted, Outcome, Queued, Refusal
from lockd.raft.errors import NodeStopping, NoLeader, OutcomeUnknown, RaftError
from lockd.raft.proposals import NODES as NODES  # reexport
from lockd.raft.proposals import Proposal as Proposal  # reexport
from lockd.raft.proposals import together
from lockd.raft.proposals import weight as weight  # reexport
from lockd.raft.withdrawals import Withdrawals, withdrawn_by

RESEND_S = 0.7
"""A command without an answer is sent again after this time, and at once when the leader changes."""

NODE_LEASE_S = WAIT_GRACE_MS / 3000
"""A node that parks calls renews its lease this often."""

LATE_S, LATE_PART = 0.02, 0.01
"""A deadline may come late by this time, or by this part of its own if that is less. Later calls then share it."""


Done = Callable[[Outcome | RaftError], None]

Told = tuple[int, Outcome | RaftError]
"""The number of a call, and what it is answered."""

Hear = Callable[[Sequence[Told]], None]

_number_of: Callable[[Command], int] = attrgetter("call.number")


class Patience(Struct, frozen=True, gc=False):
    """How long a call may take, in seconds. None: no bound."""

    work_s: float | None
    adds_wait: bool = False
    """Whether a call that parks gets this time anew, and the wait that it asked for on top."""


class Deadline:
    """Of errands that have about the same one. They share a timer."""

    __slots__ = ("at", "errands", "timer")

    def __init__(self, loop: asyncio.AbstractEventLoop, delay_s: float, expire: "Callable[[Deadline], None]") -> None:
        self.at = loop.time() + delay_s
        self.errands: dict[Errand, None] = {}
        self.timer = loop.call_later(delay_s, expire, self)


class Errand(Struct, eq=False):
    """Commands that one caller gave together, on their way. They may be sent any number of times: a command's request
    id, or its nature, acts once. A command that fares otherwise than the others goes on as an errand of its own.
    """

    commands: dict[int, Command]
    """Those without an answer, by the numbers of their calls."""
    hear: Hear
    patience: Patience
    credential: str
    lane: str
    deadline: Deadline | None = None
    is_queued: bool = False
    is_unsure: bool = False
    """Of what became of it while it was queued: it is sent again until that is known."""
    was_skipped: bool = False
    """It was sent, and then the state came as a whole: whether it was done in what was skipped is not known."""
    sent_to: tuple[int, int] | None = None
    """(leader, term) that it was sent to last."""
    sent_at: float = 0.0


@dataclass(slots=True)
class Calls:
    """Registered before their command is proposed, so that no answer can come too early."""

    node: int
    life: int
    clock: Clock
    wake: Callable[[], None]
    _number: int = 0
    errands: dict[int, Errand] = field(default_factory=dict)
    """By the number of each of their calls."""
    _unsent: dict[Errand, None] = field(default_factory=dict)
    _latest: Deadline | None = None
    withdrawals: Withdrawals = field(init=False)
    _waiting: dict[Errand, None] = field(default_factory=dict)
    """Those that are queued without a session: they need this node's lease."""
    _may_wait: bool = False
    """Whether a lock was asked for since the last turn."""
    _opened_at: float = float("-inf")
    _opening: Call | None = None
    _swept_at: float = 0.0
    _swept_for: tuple[int, int] | None = None

    def __post_init__(self) -> None:
        self.withdrawals = Withdrawals(self.clock, self._withdraw)

    def __len__(self) -> int:
        return len(self.errands)

    @property
    def in_work(self) -> int:
        """Those that wait for an answer, not for a lock."""
        return sum(not errand.is_queued for errand in self.errands.values())

    # -- callers

    def new_call(self) -> Call:
        """Given out before its command is made, which bears it."""
        self._number += 1
        return Call(self.node, self.life, self._number)

    def submit_all(
        self, commands: Sequence[Command], patience: Patience, hear: Hear, credential: str = "", lane: str = ""
    ) -> None:
        """Registers commands that one caller gave together, each under a new call of its own, and sends them to the
        leader. They stay together on their way, as far as an entry has room for them.

        hear: is told of a call Queued once where it parks, then its outcome, NoLeader if the command never left this
        node, OutcomeUnknown if it did and no answer came in time, or NodeStopping. What an entry says of calls that
        follow each other is told together: whoever leaves one of them meanwhile takes its grant back. credential: whose
        commands they are; empty for the node's own, and where nobody is asked. lane: with whom they take turns
        (leader.py).
        """
        numbers = list(map(_number_of, commands))
        errand = Errand(dict(zip(numbers, commands, strict=True)), hear, patience, credential, lane)
        self.errands.update(dict.fromkeys(numbers, errand))
        self._unsent[errand] = None
        self._may_wait = self._may_wait or Acquire in map(type, commands)
        if patience.work_s is not None:
            self._bound(errand, patience.work_s)
        self.wake()

    def submit(
        self, command: Command, done: Done, timeout_s: float | None, credential: str = "", lane: str = ""
    ) -> None:
        """One command: done is given what submit_all() tells of it."""

        def hear(told: Sequence[Told]) -> None:
            for _, outcome in told:
                done(outcome)

        self.submit_all([command], Patience(timeout_s), hear, credential, lane)

    async def propose(self, command: Command, timeout_s: float | None, credential: str = "") -> Outcome:
        """Commits a command, wherever the leader is, and returns its outcome. Raises what submit's `done` is given.

        A caller that is cancelled has broken off.
        """
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

        def done(outcome: Outcome | RaftError) -> None:
            if future.done() or isinstance(outcome, Queued):
                return
            if isinstance(outcome, RaftError):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)

        self.submit(command, done, timeout_s, credential)
        try:
            return await future
        except asyncio.CancelledError:
            if future.cancelled() or not future.done():  # cancelling a task cancels what it waits for
                self.leave(command.call, broke_off=True)
            elif future.exception() is None:  # the answer had come
                self.take_back(command)
            raise

    async def pass_barrier(self, timeout_s: float | None) -> None:
        """Returns when this node has applied all that was committed before. Raises as propose() does."""
        await self.propose(Barrier(call=self.new_call()), timeout_s)

    def leave(self, call: Call, *, broke_off: bool) -> None:
        """The caller has gone: `done` is not called any more, and what it asked for without a session is withdrawn."""
        errand = self.errands.get(call.number)
        if errand and (key := withdrawn_by(self._drop(errand, call.number))) and errand.sent_to:
            self.withdrawals.add(call, key, broke_off=broke_off)

    def take_back(self, command: Command) -> None:
        """It was answered, and the answer was not handed on: as if its caller broke off."""
        if key := withdrawn_by(command):
            self.withdrawals.add(command.call, key, broke_off=True)

    def _withdraw(self, key: Key, ended: Call, done: Done) -> None:
        self.submit(Withdraw(call=self.new_call(), key=key, ended=ended), done, None)

    def send_away(self) -> None:
        """Ends the calls that wait for locks with NodeStopping. They are not withdrawn: their clients come back."""
        for number, errand in [(number, errand) for number, errand in self.errands.items() if errand.is_queued]:
            if errand.commands:  # else whoever was told before left this one, too
                self._drop(errand, number)
                errand.hear([(number, NodeStopping("this node is stopping; ask another one with the same request id"))])

    def _drop(self, errand: Errand, number: int) -> Command:
        del self.errands[number]
        command = errand.commands.pop(number)
        if not errand.commands:
            self._end(errand)
        return command

    def _end(self, errand: Errand) -> None:
        self._unsent.pop(errand, None)
        self._waiting.pop(errand, None)
        self._unbound(errand)

    def _alone(self, errand: Errand, number: int) -> Errand:
        """The errand of this call, and of no other."""
        if len(errand.commands) == 1:
            return errand
        alone = self.errands[number] = replace(errand, commands={number: errand.commands.pop(number)})
        if errand in self._unsent:
            self._unsent[alone] = None
        if alone.deadline:
            alone.deadline.errands[alone] = None
        return alone

    # -- deadlines

    def _bound(self, errand: Errand, seconds: float) -> None:
        loop, deadline, late_s = asyncio.get_running_loop(), self._latest, min(LATE_S, LATE_PART * seconds)
        if deadline is None or not 0 <= deadline.at - loop.time() - seconds <= late_s:
            if deadline and not deadline.errands:
                deadline.timer.cancel()
            deadline = self._latest = Deadline(loop, seconds + late_s, self._expire)
        deadline.errands[errand] = None
        errand.deadline = deadline

    def _unbound(self, errand: Errand) -> None:
        deadline, errand.deadline = errand.deadline, None
        if deadline:
            del deadline.errands[errand]
            if not deadline.errands and deadline is not self._latest:
                deadline.timer.cancel()

    def _expire(self, deadline: Deadline) -> None:
        if deadline is self._latest:
            self._latest = None
        for errand in list(deadline.errands):
            told: list[Told] = []
            for number, command in list(errand.commands.items()):  # none if whoever was told before left them
                self.leave(command.call, broke_off=False)
                if errand.sent_to:
                    told.append((number, OutcomeUnknown("no answer came in time")))
                else:
                    told.append((number, NoLeader("no leader was found in time")))
            if told:
                errand.hear(told)

    # -- answers

    def answer_all(self, answers: Sequence[Answer]) -> None:
        """What an entry says to calls, in its order. Those of other nodes, and of other lives, are passed over."""
        errands, node, life = self.errands, self.node, self.life
        last: Errand | None = None
        told: list[Told] = []
        for answer in answers:
            its_node, its_life, number = answer.call
            if its_life != life or its_node != node:
                continue
            errand = errands.get(number)
            if told and last and errand is not last:
                last.hear(told)  # which may leave the call that comes next
                told, errand = [], errands.get(number)
            last, outcome = errand, answer.outcome
            if errand is None:
                if isinstance(outcome, Queued | Granted):
                    self.withdrawals.see_again(answer)
            elif type(outcome) is not Queued and type(outcome) is not Refusal:
                self._drop(errand, number)
                told.append((number, outcome))
            elif (settled := self._settled(self._alone(errand, number), answer)) is not None:
                told.append((number, settled))
        if told and last:
            last.hear(told)

    def _settled(self, errand: Errand, answer: Answer) -> Outcome | RaftError | None:
        """What the caller of an errand of one is told of Queued or a refusal. None: it is sent again, or waits on."""
        outcome, command = answer.outcome, errand.commands[answer.call.number]
        if type(outcome) is Queued:
            errand.is_unsure = False
            if errand.is_queued:
                return None
            self._note_queued(errand, command)
        elif outcome is Refusal.STALE_EPOCH or outcome is Refusal.STALE_NODE:
            if outcome is Refusal.STALE_NODE and answer.call != self._opening:
                self._opened_at = float("-inf")
                self._open_node()
            self._send_again(errand)
            return None
        elif outcome is Refusal.DENIED or outcome is Refusal.UNKNOWN_CALLER:
            self.leave(command.call, broke_off=False)  # what an earlier copy of it began is undone
            waits_on = errand.is_queued and withdrawn_by(command) is None  # in its session
            if errand.was_skipped or waits_on:
                return OutcomeUnknown("its caller may not do it any more; whether it was done before is not known")
        else:
            self._drop(errand, answer.call.number)
        return outcome

    def _note_queued(self, errand: Errand, command: Command) -> None:
        assert isinstance(command, Acquire)
        errand.is_queued = True
        if withdrawn_by(command):
            self._waiting[errand] = None
        if errand.patience.adds_wait and errand.patience.work_s is not None:
            self._unbound(errand)
            if command.wait_ms >= 0:
                self._bound(errand, errand.patience.work_s + command.wait_ms / 1000)

    # -- this node's lease

    def tend(self) -> None:
        """Once a turn, before anything is sent: opens the node's lease for calls that may wait, and keeps it while they
        do.
        """
        if self._waiting or self._may_wait:
            self._may_wait = False
            self._open_node()

    def _open_node(self) -> None:
        """In the same entry as what is sent with it, and before that. One at a time is on its way."""
        now = self.clock.monotonic()
        if self._opening is None and now - self._opened_at >= NODE_LEASE_S:
            self._opened_at = now
            self._opening = self.new_call()
            self.submit(OpenNode(call=self._opening), self._opened, None)

    def _opened(self, _: Outcome | RaftError) -> None:
        self._opening = None

    # -- on their way

    def send_all_again(self) -> None:
        """What became of the calls here is not known: the state came as a whole."""
        for errand in self.errands.values():
            errand.was_skipped |= errand.sent_to is not None
            self._send_again(errand)
        self.withdrawals.repeat()

    def _send_again(self, errand: Errand) -> None:
        errand.is_unsure = errand.is_queued
        self._unsent[errand] = None

    def to_send(self, leader: tuple[int, int], now: float) -> list[Proposal]:
        """What this leader has not been sent, or not answered in time; all of it counts as sent from now on.

        Nothing is lost on the way to this node itself, so what it leads with is sent once.
        """
        if leader != self._swept_for or now - self._swept_at >= RESEND_S / 4:
            self._sweep(leader, now)
        found: list[Proposal] = []
        unsent, self._unsent = self._unsent, {}
        for errand in unsent:
            errand.sent_to, errand.sent_at = leader, now
            found += together(list(errand.commands.values()), errand.credential, errand.lane)
        return found

    def _sweep(self, leader: tuple[int, int], now: float) -> None:
        self._swept_for, self._swept_at = leader, now
        is_other = leader[0] != self.node
        for errand in self.errands.values():
            if errand.is_queued and not errand.is_unsure:
                continue
            if errand.sent_to != leader or (is_other and now - errand.sent_at >= RESEND_S):
                self._unsent[errand] = None
