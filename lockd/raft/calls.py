"""Calls that wait for their commands' answers on this node, and what is done about those whose callers have gone."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from lockd.clock import Clock
from lockd.machine.commands import Acquire, Barrier, Call, Command, Key, OpenNode, Withdraw
from lockd.machine.constants import RECORD_KEEP_MS, WAIT_GRACE_MS
from lockd.machine.outcomes import Answer, Granted, Outcome, Queued, Refusal

from . import codec
from .errors import NodeStopping, NoLeader, OutcomeUnknown, RaftError
from .proposals import Asked, Proposal, together

RESEND_S = 0.7
"""A command without an answer is sent again after this time, and at once when the leader changes."""

COME_BACK_S = 2.0
"""A call that broke off is withdrawn after this time, so that its client can come back through another node."""

NODE_LEASE_S = WAIT_GRACE_MS / 3000
"""A node that parks calls renews its lease this often."""

FORGET_S = RECORD_KEEP_MS / 1000
"""A call that ended is remembered this long: by then a late copy of its command is too old to act."""

Done = Callable[[Outcome | RaftError], None]

Told = tuple[int, Outcome | RaftError]
"""The number of a call, and what it is answered."""

Hear = Callable[[Sequence[Told]], None]


class Patience(Struct, frozen=True, gc=False):
    """How long a call may take, in seconds."""

    work_s: float | None
    parked_s: float | None = 0.0
    """Once it has parked, from then on instead of work_s. 0: work_s goes on. None: no bound."""


class Deadline:
    """Of what was submitted together, as far as it has the same time."""

    __slots__ = ("calls", "timer")

    def __init__(self, delay_s: float, expire: "Callable[[Deadline], None]") -> None:
        self.calls: dict[int, Parked] = {}
        """Those that still have it."""
        self.timer = asyncio.get_running_loop().call_later(delay_s, expire, self)

    def leave(self, number: int) -> None:
        del self.calls[number]
        if not self.calls:
            self.timer.cancel()


class Parked(Struct, eq=False):
    """One command on its way. It may be sent any number of times: its request id, or its nature, acts once."""

    asked: Asked
    hear: Hear
    parked_s: float | None = 0.0
    deadline: Deadline | None = None
    is_queued: bool = False
    is_unsure: bool = False
    """Of what became of it while it was queued: it is sent again until that is known."""
    was_skipped: bool = False
    """It was sent, and then the state came as a whole: whether it was done in what was skipped is not known."""
    sent_to: tuple[int, int] | None = None
    """(leader, term) that it was sent to last."""
    sent_at: float = 0.0
    ever_sent: bool = False


def _tell(parked: Parked, outcome: Outcome | RaftError) -> None:
    parked.hear([(parked.asked.command.call.number, outcome)])


def withdrawn_by(command: Command) -> Key | None:
    """The id by which it is withdrawn when its caller goes: of an Acquire without a session."""
    return command.request.key if isinstance(command, Acquire) and not command.session else None


@dataclass(slots=True)
class Gone:
    """An Acquire whose caller has gone before it was answered."""

    key: Key
    since: float
    is_withdrawing: bool = True
    """A withdrawal is on its way, or waits for its time."""
    is_waiting: bool = False
    """For its client to come back."""
    was_seen: bool = False
    """Parked or granted, meanwhile: the withdrawal on its way may come before that."""


@dataclass(slots=True)
class Calls:
    """Registered before their command is proposed, so that no answer can come too early."""

    node: int
    life: int
    clock: Clock
    wake: Callable[[], None]
    _number: int = 0
    _parked: dict[int, Parked] = field(default_factory=dict)
    _unsent: dict[int, Parked] = field(default_factory=dict)
    _gone: dict[int, Gone] = field(default_factory=dict)
    _waiting: dict[int, Parked] = field(default_factory=dict)
    """Those that are queued without a session: they need this node's lease."""
    _may_wait: bool = False
    """Whether a lock was asked for since the last turn."""
    _opened_at: float = float("-inf")
    _opening: Call | None = None
    _swept_at: float = 0.0
    _swept_for: tuple[int, int] | None = None

    def __len__(self) -> int:
        return len(self._parked)

    @property
    def in_work(self) -> int:
        """Those that wait for an answer, not for a lock."""
        return sum(not parked.is_queued for parked in self._parked.values())

    # -- callers

    def new_call(self) -> Call:
        """Given out before its command is made, which bears it."""
        self._number += 1
        return Call(self.node, self.life, self._number)

    def submit_all(
        self, asked: Iterable[tuple[Command, Patience]], hear: Hear, credential: str = "", lane: str = ""
    ) -> None:
        """Registers commands that one caller gave together, each under a new call of its own, and sends them to the
        leader. They stay together on their way, as far as an entry has room for them.

        hear: is told of a call Queued once where it parks, then its outcome, NoLeader if the command never left this
        node, OutcomeUnknown if it did and no answer came in time, or NodeStopping. What an entry says of calls that
        follow each other is told together: whoever leaves one of them meanwhile takes its grant back. credential: whose
        commands they are; empty for the node's own, and where nobody is asked. lane: with whom they take turns
        (proposals.py).
        """
        deadlines: dict[float, Deadline] = {}
        for command, patience in asked:
            number, work_s = command.call.number, patience.work_s
            parked = Parked(Asked(command, codec.pack(command), credential, lane), hear, patience.parked_s)
            self._parked[number] = self._unsent[number] = parked
            self._may_wait |= type(command) is Acquire
            if work_s is not None:
                deadline = deadlines.get(work_s)
                if deadline is None:
                    deadline = deadlines[work_s] = Deadline(work_s, self._expire)
                deadline.calls[number] = parked
                parked.deadline = deadline
        self.wake()

    def submit(
        self,
        command: Command,
        done: Done,
        timeout_s: float | None,
        parked_s: float | None = 0.0,
        credential: str = "",
        lane: str = "",
    ) -> None:
        """One command: done is given what submit_all() tells of it."""

        def hear(told: Sequence[Told]) -> None:
            for _, outcome in told:
                done(outcome)

        self.submit_all([(command, Patience(timeout_s, parked_s))], hear, credential, lane)

    async def propose(
        self, command: Command, timeout_s: float | None, parked_s: float | None = 0.0, credential: str = ""
    ) -> Outcome:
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

        self.submit(command, done, timeout_s, parked_s, credential)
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
        parked = self._drop(call.number)
        if parked and parked.ever_sent and (key := withdrawn_by(parked.asked.command)):
            self._withdraw_later(call, key, COME_BACK_S if broke_off else 0.0)

    def take_back(self, command: Command) -> None:
        """It was answered, and the answer was not handed on: as if its caller broke off."""
        if key := withdrawn_by(command):
            self._withdraw_later(command.call, key, COME_BACK_S)

    def send_away(self) -> None:
        """Ends the calls that wait for locks with NodeStopping. They are not withdrawn: their clients come back."""
        for parked in [parked for parked in self._parked.values() if parked.is_queued]:
            self._drop(parked.asked.command.call.number)
            _tell(parked, NodeStopping("this node is stopping; ask another one with the same request id"))

    def _expire(self, deadline: Deadline) -> None:
        for number, parked in list(deadline.calls.items()):
            if number not in deadline.calls:
                continue  # whoever was told before left this one, too
            self.leave(parked.asked.command.call, broke_off=False)
            if parked.ever_sent:
                _tell(parked, OutcomeUnknown("no answer came in time"))
            else:
                _tell(parked, NoLeader("no leader was found in time"))

    def _drop(self, number: int) -> Parked | None:
        parked = self._parked.pop(number, None)
        self._unsent.pop(number, None)
        self._waiting.pop(number, None)
        if parked and parked.deadline:
            parked.deadline.leave(number)
            parked.deadline = None
        return parked

    # -- answers

    def is_ours(self, call: Call) -> bool:
        return call.node == self.node and call.life == self.life

    def answer_all(self, answers: Sequence[Answer]) -> None:
        """What an entry says to this node's calls, in its order."""
        hear: Hear | None = None
        told: list[Told] = []
        for answer in answers:
            number = answer.call.number
            parked = self._parked.get(number)
            if told and hear and (parked is None or parked.hear != hear):
                hear(told)  # which may leave the call that comes next
                told, parked = [], self._parked.get(number)
            if parked is None:
                if isinstance(answer.outcome, Queued | Granted):
                    self._see_again(answer)
            elif (outcome := self._settled(number, parked, answer)) is not None:
                hear = parked.hear
                told.append((number, outcome))
        if told and hear:
            hear(told)

    def _settled(self, number: int, parked: Parked, answer: Answer) -> Outcome | RaftError | None:
        """What the caller is told; nothing: the command is sent again, or it waits as before."""
        outcome = answer.outcome
        if type(outcome) is Refusal:
            return self._refused(parked, answer, outcome)
        if type(outcome) is not Queued:
            self._drop(number)
            return outcome
        parked.is_unsure = False
        if parked.is_queued:
            return None
        self._note_queued(number, parked)
        return outcome

    def _refused(self, parked: Parked, answer: Answer, refusal: Refusal) -> Outcome | RaftError | None:
        if refusal is Refusal.STALE_EPOCH:
            self._send_again(parked)
            return None
        if refusal is Refusal.STALE_NODE:
            if answer.call != self._opening:
                self._opened_at = float("-inf")
                self._open_node()
            self._send_again(parked)
            return None
        if refusal is Refusal.DENIED or refusal is Refusal.UNKNOWN_CALLER:
            return self._denied(parked, refusal)
        self._drop(answer.call.number)
        return refusal

    def _denied(self, parked: Parked, refusal: Refusal) -> Refusal | RaftError:
        """What an earlier copy of it began is undone."""
        self.leave(parked.asked.command.call, broke_off=False)
        in_doubt = OutcomeUnknown("its caller may not do it any more; whether it was done before is not known")
        is_withdrawn = withdrawn_by(parked.asked.command) is not None
        waits_on = parked.is_queued and not is_withdrawn  # in its session
        return in_doubt if parked.was_skipped or waits_on else refusal

    def _note_queued(self, number: int, parked: Parked) -> None:
        parked.is_queued = True
        if withdrawn_by(parked.asked.command):
            self._waiting[number] = parked
        if parked.parked_s != 0.0 and parked.deadline:
            parked.deadline.leave(number)
            parked.deadline = None
        if parked.parked_s:
            parked.deadline = Deadline(parked.parked_s, self._expire)
            parked.deadline.calls[number] = parked

    # -- whose callers have gone

    def _withdraw_later(self, call: Call, key: Key, delay_s: float) -> None:
        now = self.clock.monotonic()
        while self._gone:
            oldest = next(iter(self._gone))
            if now - self._gone[oldest].since < FORGET_S:
                break
            del self._gone[oldest]
        self._gone[call.number] = Gone(key, now, is_waiting=delay_s > 0)
        if delay_s:
            asyncio.get_running_loop().call_later(delay_s, self._withdraw_waiting, call)
        else:
            self._withdraw(call)

    def _withdraw_waiting(self, call: Call) -> None:
        gone = self._gone.get(call.number)
        if gone and gone.is_waiting:
            self._withdraw(call)

    def _withdraw(self, call: Call) -> None:
        gone = self._gone.get(call.number)
        if gone is None:
            return
        gone.is_withdrawing, gone.is_waiting, gone.was_seen = True, False, False

        def done(_: Outcome | RaftError) -> None:
            gone.is_withdrawing = False
            if gone.was_seen:
                self._withdraw(call)

        self.submit(Withdraw(call=self.new_call(), key=gone.key, ended=call), done, None)

    def _see_again(self, answer: Answer) -> None:
        """A call whose caller has gone was parked or granted: only a withdrawal that is applied later undoes that.

        A call that parks after it was answered was taken over by another attempt, and then by a late copy of itself:
        nobody waits for it, and nobody was told of a grant.
        """
        gone = self._gone.get(answer.call.number)
        if gone is None:
            if isinstance(answer.outcome, Queued) and answer.key:
                self._withdraw_later(answer.call, answer.key, COME_BACK_S)
        elif gone.is_withdrawing:
            gone.was_seen = True
        else:
            self._withdraw(answer.call)

    def flush(self) -> None:
        """Before the node stops: withdrawals that wait for their clients to come back are proposed now."""
        for number, gone in self._gone.items():
            if gone.is_waiting:
                self._withdraw(Call(self.node, self.life, number))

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
        for parked in self._parked.values():
            parked.was_skipped |= parked.ever_sent
            self._send_again(parked)
        for number, gone in list(self._gone.items()):
            if not gone.is_withdrawing:
                self._withdraw(Call(self.node, self.life, number))

    def _send_again(self, parked: Parked) -> None:
        parked.is_unsure = parked.is_queued
        self._unsent[parked.asked.command.call.number] = parked

    def to_send(self, leader: tuple[int, int], now: float) -> list[Proposal]:
        """What this leader has not been sent, or not answered in time; all of it counts as sent from now on.

        Nothing is lost on the way to this node itself, so what it leads with is sent once.
        """
        self._sweep(leader, now)
        if not self._unsent:
            return []
        unsent, self._unsent = self._unsent, {}
        for parked in unsent.values():
            parked.sent_to, parked.sent_at, parked.ever_sent = leader, now, True
        return together([parked.asked for parked in unsent.values()])

    def _sweep(self, leader: tuple[int, int], now: float) -> None:
        if leader == self._swept_for and now - self._swept_at < RESEND_S / 4:
            return
        self._swept_for, self._swept_at = leader, now
        is_other = leader[0] != self.node
        for number, parked in self._parked.items():
            if parked.is_queued and not parked.is_unsure:
                continue
            if parked.sent_to != leader or (is_other and now - parked.sent_at >= RESEND_S):
                self._unsent[number] = parked
