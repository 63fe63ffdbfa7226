"""The one step between every edge and the log: whether a command may go there, and what its caller is told.

Who gives it, its fields and what its caller has already are looked at here, each once (rules.py). No answer guesses:
what may have been done is never said to have failed.
"""

import asyncio
import time
from collections.abc import Iterable, Sequence
from contextlib import nullcontext

from msgspec import Struct

from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.calls import Hear, Patience, Told
from lockd.raft.errors import NodeStopping, NoLeader, OutcomeUnknown, RaftError
from lockd.raft.proposals import weight
from lockd.raft.replica import Replica

from . import audit
from .allowance import Allowance
from .authority import Authority
from .caller import Caller
from .own_ids import has_own_id, with_new_id
from .quotas import over_quota
from .refusal import Reason, Refused
from .rules import Rule, rule_of
from .strays import Strays
from .unrepeatable import Unrepeatable

REFUSALS = {
    o.Refusal.TOO_OLD: Reason.TOO_OLD,
    o.Refusal.ANSWERED: Reason.ANSWERED,
    o.Refusal.ID_REUSED: Reason.ID_REUSED,
    o.Refusal.NO_LEASE: Reason.NO_LEASE,
    o.Refusal.IN_SESSION: Reason.IN_SESSION,
    o.Refusal.SECRET_IN_USE: Reason.SECRET_IN_USE,
    o.Refusal.UNKNOWN_CALLER: Reason.UNAUTHENTICATED,
    o.Refusal.DENIED: Reason.PERMISSION_DENIED,
    o.Refusal.TOO_MANY_QUOTAS: Reason.LIMIT_REACHED,
}
"""STALE_EPOCH and STALE_NODE never get here: the replica asks again."""

NO_ANSWERS: dict[type, Reason] = {
    o.SessionEnded: Reason.SESSION_ENDED,
    o.Withdrawn: Reason.WITHDRAWN,
    o.Superseded: Reason.SUPERSEDED,
    o.OverQuota: Reason.QUOTA_REACHED,
}
"""Outcomes that callers see as errors."""

_TOO_OLD = o.Refusal.TOO_OLD

OWN_ID_YOUNG_S = 200.0
"""Less than it takes an id to become too old."""


class Pending(Struct, eq=False):
    """A command that was admitted, until its end."""

    command: c.Command
    rule: Rule
    caller: Caller
    patience: Patience
    weight: int
    begun: float
    is_parked: bool = False
    """Whether it waits for a lock."""
    outcome: o.Outcome | RaftError | None = None


class Admission:
    def __init__(self, replica: Replica, limits: Limits, authority: Authority) -> None:
        self.replica, self.limits, self.authority = replica, limits, authority
        self.is_stopping = False
        self.unrepeatable = Unrepeatable()
        self.allowance = Allowance(replica, limits)
        self.parked: dict[Pending, asyncio.Future[o.Outcome]] = {}
        """Those of commit() that wait for locks."""
        self._strays = Strays(replica, authority)
        self._work_s = limits.default_deadline_ms / 1000

    @property
    def clock_ms(self) -> int:
        return self.replica.state.scalars.clock_ms

    # -- one command

    async def commit(self, command: c.Command, caller: Caller, patience: Patience) -> o.Outcome:
        """The command's outcome. Raises Refused. A caller that is cancelled has broken off."""
        with self.unrepeatable.call() if has_own_id(command) else nullcontext():
            return await self._outcome(self.admit(command, caller, patience), caller)

    async def _outcome(self, pending: Pending, caller: Caller) -> o.Outcome:
        ended: asyncio.Future[o.Outcome] = asyncio.get_running_loop().create_future()

        def hear(told: Sequence[Told]) -> None:
            for _, outcome in told:
                try:
                    answer = self.answer(pending, outcome)
                except Exception as fault:  # noqa: BLE001  # its caller has it; it must not reach the replica's loop
                    _end(ended, fault)
                    return
                if answer is None:
                    self.submit([pending], caller, hear)
                elif isinstance(answer, o.Queued):
                    self.parked[pending] = ended
                else:
                    _end(ended, answer)

        self.submit([pending], caller, hear)
        try:
            return await ended
        except asyncio.CancelledError:
            ended.cancel()
            self.leave(pending)
            raise
        finally:
            self.parked.pop(pending, None)

    # -- its steps, for those who ask for much at a time

    def patience(self, command: c.Command, work_ms: int = 0) -> Patience:
        """work_ms (0: the node's default) bounds the work, not the wait that was asked for."""
        work_s = work_ms / 1000 if work_ms else self._work_s
        wait_ms = command.wait_ms if type(command) is c.Acquire else 0
        return Patience(work_s, None if wait_ms < 0 else work_s + wait_ms / 1000)

    def admit(self, command: c.Command, caller: Caller, patience: Patience) -> Pending:
        """Checks it. From now on it counts as in work: it is to be submitted. Raises Refused."""
        if self.is_stopping:
            raise Refused(Reason.STOPPING)
        rule, admitted = rule_of(command), command
        if rule.everywhere or not self.authority.is_open:
            admitted = self.authority.admitted(caller.credential, command)
        rule.check(command, self.limits)
        weighs = weight(command)
        self.allowance.take(command, rule, caller, weighs)
        return Pending(admitted, rule, caller, patience, weighs, time.monotonic())

    def submit(self, admitted: Iterable[Pending], caller: Caller, hear: Hear) -> None:
        """To the log, together. What hear is told of each is what answer() takes."""
        asked = [(pending.command, pending.patience) for pending in admitted]
        self.replica.calls.submit_all(asked, hear, caller.credential, caller.key)

    def answer(self, pending: Pending, outcome: o.Outcome | RaftError) -> o.Outcome | Refused | None:
        """What its caller is told. None: nothing yet; it is to be submitted again, with the command that it has now.

        Queued comes once where it parks, and then the end.
        """
        caller, allowance = pending.caller, self.allowance
        if type(outcome) is o.Queued:
            if not pending.is_parked:
                pending.is_parked = True
                allowance.park(caller.key, pending.weight)
            return outcome
        if outcome is _TOO_OLD and self._has_young_id(pending):
            pending.command = with_new_id(pending.command, self.replica.calls.new_call(), self.clock_ms)
            return None
        allowance.end(caller.key, pending.weight, is_parked=pending.is_parked)
        pending.outcome, pending.is_parked = outcome, False
        if pending.rule.is_audited:
            audit.note(pending.command, outcome, caller.peer, caller.identity, caller.credential)
        if isinstance(outcome, RaftError) or type(outcome) is o.Refusal or type(outcome) in NO_ANSWERS:
            return _refused(pending, outcome)
        if type(outcome) is o.Opened:
            allowance.opened(outcome.session, caller)
        if self.authority.is_open:
            return outcome
        return self.authority.shown(caller.credential, pending.command, outcome)

    def leave(self, pending: Pending) -> None:
        """Its caller broke off, at whatever time: what was asked for without a session is withdrawn, unless its client
        comes back.
        """
        if pending.outcome is None:
            self.allowance.end(pending.caller.key, pending.weight, is_parked=pending.is_parked)
            pending.outcome, pending.is_parked = o.Withdrawn(), False
            self.replica.calls.leave(pending.command.call, broke_off=True)
        elif isinstance(pending.outcome, o.Granted):
            self.replica.calls.take_back(pending.command)

    # -- beside the log

    def read_stale(self, command: c.Command, caller: Caller) -> o.Outcome:
        """From what this node has applied. Raises Refused."""
        self.authority.check(caller.credential, command)
        rule_of(command).check(command, self.limits)
        return self.authority.shown(caller.credential, command, self.replica.read_stale(command))

    def end_unknown(self) -> None:
        """The waits of those whose token was revoked, or who are not granted anything any more.

        Who has another token of the same name may come back for a wait, as after a broken connection.
        """
        for pending, ended in list(self.parked.items()):
            if not self.authority.knows(pending.caller.credential) and not ended.done():
                self.leave(pending)
                ended.set_exception(Refused(Reason.UNAUTHENTICATED, "the token was revoked"))
        if not self.authority.is_open:
            self._strays.end()

    def _has_young_id(self, pending: Pending) -> bool:
        """Of this node's own making. A node that has just come back makes its ids from a clock that lies behind.
        TOO_OLD for so young an id proves that nothing was done, and by now the clock is right.
        """
        return has_own_id(pending.command) and time.monotonic() - pending.begun <= OWN_ID_YOUNG_S


def _refused(pending: Pending, outcome: o.Outcome | RaftError) -> Refused:
    """For what callers see as an error."""
    match outcome:
        case NoLeader():
            return Refused(Reason.NO_LEADER, str(outcome))
        case OutcomeUnknown():
            return Refused(Reason.NO_ANSWER if pending.rule.reads else Reason.OUTCOME_UNKNOWN, str(outcome))
        case NodeStopping():
            return Refused(Reason.WAITS_ELSEWHERE)
        case o.Refusal.TOO_OLD if has_own_id(pending.command):
            return Refused(Reason.OUTCOME_UNKNOWN)  # it may be done, and its record gone
        case o.Refusal.TOO_MANY_QUOTAS:
            return Refused(REFUSALS[outcome], outcome.value)
        case o.Refusal():
            return Refused(REFUSALS[outcome])
        case o.OverQuota(bound):
            return over_quota(bound)
        case RaftError():
            raise outcome
    return Refused(NO_ANSWERS[type(outcome)])


def _end(ended: "asyncio.Future[o.Outcome]", answer: o.Outcome | Exception) -> None:
    if ended.done():
        return
    if isinstance(answer, Exception):
        ended.set_exception(answer)
    else:
        ended.set_result(answer)
