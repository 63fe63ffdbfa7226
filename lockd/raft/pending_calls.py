"""Tracks this node's unanswered calls: it sends their commands to the leader, retries them, and delivers the
results.
"""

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
"""An unanswered command is resent after this time, and immediately when the leader changes."""

NODE_LEASE_S = WAIT_GRACE_MS / 3000
"""A node whose calls are waiting for locks renews its lease this often."""

LATE_S, LATE_PART = 0.02, 0.01
"""A timeout may fire late by this time or by this fraction, whichever is less, so that calls can share a timer."""


Done = Callable[[Outcome | RaftError], None]

Told = tuple[int, Outcome | RaftError]
"""A call's number and its result."""

Hear = Callable[[Sequence[Told]], None]

_number_of: Callable[[Command], int] = attrgetter("call.number")


class Patience(Struct, frozen=True, gc=False):
    """Specifies how long a call may take. `work_s` is in seconds, and None means no limit."""

    work_s: float | None
    adds_wait: bool = False
    """Whether a call that starts waiting for a lock gets a new timeout of `work_s` plus the wait it asked for."""


class Deadline:
    """One timer shared by all pending batches whose timeouts end at about the same time."""

    __slots__ = ("at", "errands", "timer")

    def __init__(self, loop: asyncio.AbstractEventLoop, delay_s: float, expire: "Callable[[Deadline], None]") -> None:
        self.at = loop.time() + delay_s
        self.errands: dict[Errand, None] = {}
        self.timer = loop.call_later(delay_s, expire, self)


class Errand(Struct, eq=False):
    """A pending batch holds commands that one caller sent together and that are not answered yet.

    They may be resent any number of times, because each command is idempotent or has a request ID. A command that has
    to wait or be retried is split off into a batch of its own.
    """

    commands: dict[int, Command]
    """The unanswered commands, by call number."""
    hear: Hear
    patience: Patience
    credential: str
    lane: str
    deadline: Deadline | None = None
    is_queued: bool = False
    is_unsure: bool = False
    """Whether this node may have missed the result of a waiting call. The call is resent until that is known."""
    was_skipped: bool = False
    """Whether a snapshot was installed after the batch was sent. The skipped entries may have executed it."""
    sent_to: tuple[int, int] | None = None
    """The (leader, term) to which the batch was last sent, or None if it has never been sent."""
    sent_at: float = 0.0


@dataclass(slots=True)
class Calls:
    """Tracks this node's unanswered calls. Each is registered before it is proposed, so no answer can be missed."""

    node: int
    life: int
    clock: Clock
    wake: Callable[[], None]
    _number: int = 0
    errands: dict[int, Errand] = field(default_factory=dict)
    """The pending batch of each unanswered call, by call number."""
    _unsent: dict[Errand, None] = field(default_factory=dict)
    _latest: Deadline | None = None
    withdrawals: Withdrawals = field(init=False)
    _waiting: dict[Errand, None] = field(default_factory=dict)
    """The calls that are waiting for a lock without a session. They depend on this node's lease."""
    _may_wait: bool = False
    """Whether an Acquire was submitted since the last iteration."""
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
        """The number of unanswered calls, not counting those that are waiting for a lock."""
        return sum(not errand.is_queued for errand in self.errands.values())

    # -- callers

    def new_call(self) -> Call:
        """Returns a new call ID, which the caller puts into its command."""
        self._number += 1
        return Call(self.node, self.life, self._number)

    def submit_all(
        self, commands: Sequence[Command], patience: Patience, hear: Hear, credential: str = "", lane: str = ""
    ) -> None:
        """Registers commands that one caller sent together, and schedules them to be sent to the leader.

        Each command needs its own call ID. The commands stay together as far as they fit into one entry.

        `on_results` receives Queued once if a call starts waiting for a lock. It then receives the call's outcome, or
        NoLeader if the command never left this node, OutcomeUnknown if it was sent but timed out, or NodeStopping.
        Consecutive results from one entry arrive together, so a caller that abandons one of those calls while it
        handles the others must use abandon_answered().

        `credential` is empty without authentication and for the node's own commands. `queue_key` selects the caller's
        queue on the leader (proposal_queue.py).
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
        """Submits a single command, and passes each of its results to a callback. See submit_all()."""

        def hear(told: Sequence[Told]) -> None:
            for _, outcome in told:
                done(outcome)

        self.submit_all([command], Patience(timeout_s), hear, credential, lane)

    async def propose(self, command: Command, timeout_s: float | None, credential: str = "") -> Outcome:
        """Commits a command through the current leader, and returns its outcome.

        Raises NoLeader, OutcomeUnknown or NodeStopping. Cancelling the task counts as a disconnection of the caller.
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
        """Waits until this node has applied every entry committed before the call. Raises like propose()."""
        await self.propose(Barrier(call=self.new_call()), timeout_s)

    def leave(self, call: Call, *, broke_off: bool) -> None:
        """Forgets a call whose caller has gone. If it asked for a lock without a session, the request is withdrawn."""
        errand = self.errands.get(call.number)
        if errand and (key := withdrawn_by(self._drop(errand, call.number))) and errand.sent_to:
            self.withdrawals.add(call, key, broke_off=broke_off)

    def take_back(self, command: Command) -> None:
        """Withdraws a lock request whose answer arrived but was never delivered, as if its caller had disconnected."""
        if key := withdrawn_by(command):
            self.withdrawals.add(command.call, key, broke_off=True)

    def _withdraw(self, key: Key, ended: Call, done: Done) -> None:
        self.submit(Withdraw(call=self.new_call(), key=key, ended=ended), done, None)

    def send_away(self) -> None:
        """Fails the calls that are waiting for locks with NodeStopping.

        Their requests are not withdrawn, because the clients resume waiting through another node.
        """
        for number, errand in [(number, errand) for number, errand in self.errands.items() if errand.is_queued]:
            if errand.commands:  # an earlier callback may have abandoned this call too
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
        """Returns a batch that holds only this call, and splits it off from its current batch if necessary."""
        if len(errand.commands) == 1:
            return errand
        alone = self.errands[number] = replace(errand, commands={number: errand.commands.pop(number)})
        if errand in self._unsent:
            self._unsent[alone] = None
        if alone.deadline:
            alone.deadline.errands[alone] = None
        return alone

    # -- timeouts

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
            for number, command in list(errand.commands.items()):  # an earlier callback may have emptied it
                self.leave(command.call, broke_off=False)
                if errand.sent_to:
                    told.append((number, OutcomeUnknown("no answer came in time")))
                else:
                    told.append((number, NoLeader("no leader was found in time")))
            if told:
                errand.hear(told)

    # -- answers

    def answer_all(self, answers: Sequence[Answer]) -> None:
        """Delivers an entry's answers in order, skipping those for other nodes and for earlier processes of this
        one.
        """
        errands, node, life = self.errands, self.node, self.life
        last: Errand | None = None
        told: list[Told] = []
        for answer in answers:
            its_node, its_life, number = answer.call
            if its_life != life or its_node != node:
                continue
            errand = errands.get(number)
            if told and last and errand is not last:
                last.hear(told)  # the callback may abandon the next call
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
        """Handles Queued or a refusal for a single-call batch.

        Returns the result for the caller, or None if the call is resent or keeps waiting.
        """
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
            self.leave(command.call, broke_off=False)  # undoes whatever an earlier copy of the command did
            waits_on = errand.is_queued and withdrawn_by(command) is None  # it keeps waiting in its session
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
        """Opens or renews this node's lease if any call may wait for a lock. Call this before sending commands."""
        if self._waiting or self._may_wait:
            self._may_wait = False
            self._open_node()

    def _open_node(self) -> None:
        """Submits an OpenNode if one is due and none is pending. It precedes the commands that are sent with it."""
        now = self.clock.monotonic()
        if self._opening is None and now - self._opened_at >= NODE_LEASE_S:
            self._opened_at = now
            self._opening = self.new_call()
            self.submit(OpenNode(call=self._opening), self._opened, None)

    def _opened(self, _: Outcome | RaftError) -> None:
        self._opening = None

    # -- sending

    def send_all_again(self) -> None:
        """Resends every call after a snapshot was installed, because the skipped entries may have answered it."""
        for errand in self.errands.values():
            errand.was_skipped |= errand.sent_to is not None
            self._send_again(errand)
        self.withdrawals.repeat()

    def _send_again(self, errand: Errand) -> None:
        errand.is_unsure = errand.is_queued
        self._unsent[errand] = None

    def to_send(self, leader: tuple[int, int], now: float) -> list[Proposal]:
        """Returns the proposals that this leader has not been sent or has not answered in time, and marks them sent.

        If this node is the leader nothing can be lost in transit, so each command is sent only once per term.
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
