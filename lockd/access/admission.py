"""The one step between every edge and the log: whether a command may go there, and what its caller is told.

Who gives it, its fields and what its caller has already are looked at here, each once (rules.py). No answer guesses:
what may have been done is never said to have failed.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from operator import attrgetter
from typing import TypeVar

from msgspec import Struct

from lockd.access import audit
from lockd.access.authorization import Authority
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused, over_quota
from lockd.access.idless_calls import Unrepeatable, has_own_id, with_new_id
from lockd.access.limits.per_caller import COMMON, Allowance
from lockd.access.revoked_waiters import Strays
from lockd.access.rules import rule_of
from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.errors import NodeStopping, NoLeader, OutcomeUnknown, RaftError
from lockd.raft.pending_calls import Patience, Told, weight
from lockd.raft.replica import Replica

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

OWN_ID_YOUNG_S = 200.0
"""Less than it takes an id to become too old."""


Answer = o.Outcome | Exception
"""What a caller is told: an outcome, Refused, or a fault of ours."""

_AS_THEY_ARE = frozenset((o.Granted, o.Released, o.Renewed, o.Kept))
"""Outcomes that end a call, and that every caller may see whole."""


class Pending(Struct, eq=False):
    """A caller's command, from its admission to its end."""

    command: c.Command
    weight: int
    caller: Caller
    begun: float
    is_parked: bool = False
    """Whether it waits for a lock."""
    is_audited: bool = False
    outcome: o.Outcome | RaftError | None = None


P = TypeVar("P", bound=Pending)

_weight_of: Callable[[Pending], int] = attrgetter("weight")
_command_of: Callable[[Pending], c.Command] = attrgetter("command")

Tell = Callable[[Sequence[tuple[P, Answer]]], None]
"""Is given Queued once for a command that parks, and then its end. What one entry says comes together."""


class Admission:
    def __init__(self, replica: Replica, limits: Limits, authority: Authority) -> None:
        self.replica, self.limits, self.authority = replica, limits, authority
        self.is_stopping = False
        self.unrepeatable = Unrepeatable()
        self.allowance = Allowance(replica, limits)
        self.parked: dict[Pending, asyncio.Future[o.Outcome]] = {}
        """Those of commit() that wait for locks."""
        self._strays = Strays(replica, authority)

    @property
    def clock_ms(self) -> int:
        return self.replica.state.scalars.clock_ms

    def patience(self, work_ms: int = 0) -> Patience:
        """work_ms (0: the node's default) bounds the work, not the wait that was asked for."""
        return Patience((work_ms or self.limits.default_deadline_ms) / 1000, adds_wait=True)

    # -- one command

    async def commit(self, command: c.Command, caller: Caller, patience: Patience | None = None) -> o.Outcome:
        """The command's outcome, within the caller's own time unless told otherwise. Raises Refused. A caller that is
        cancelled has broken off.
        """
        patience = patience or (self.patience() if caller.timeout_s is None else Patience(caller.timeout_s))
        with self.unrepeatable.call() if has_own_id(command) else nullcontext():
            pending = Pending(command, weight(command), caller, time.monotonic())
            ended: asyncio.Future[o.Outcome] = asyncio.get_running_loop().create_future()
            self.submit([pending], patience, partial(self._tell_one, ended))
            try:
                return await ended
            except asyncio.CancelledError:
                ended.cancel()
                self.leave(pending)
                raise
            finally:
                self.parked.pop(pending, None)

    def _tell_one(self, ended: "asyncio.Future[o.Outcome]", told: Sequence[tuple[Pending, Answer]]) -> None:
        for pending, answer in told:
            if isinstance(answer, o.Queued):
                self.parked[pending] = ended
            elif ended.done():
                pass
            elif isinstance(answer, Exception):
                ended.set_exception(answer)
            else:
                ended.set_result(answer)

    # -- what one caller asks for at a time

    def submit(self, asked: Sequence[P], patience: Patience, tell: Tell[P]) -> None:
        """Checks each command, and sends those that pass to the log together. Of the others `tell` hears at once."""
        caller, limits, authority, allowance = asked[0].caller, self.limits, self.authority, self.allowance
        admitted: dict[int, P] = {}
        refused: list[tuple[P, Answer]] = []
        is_roomy = allowance.is_roomy(caller.key, sum(map(_weight_of, asked)))
        for pending in asked:
            command = pending.command
            try:
                if self.is_stopping:
                    raise Refused(Reason.STOPPING)
                rule = rule_of(command)
                if rule.everywhere or not authority.is_open:
                    pending.command = authority.admitted(caller.credential, command)
                rule.check(command, limits)
                if not (is_roomy and type(command) in COMMON):
                    allowance.check(command, rule, caller)
            except Exception as error:  # noqa: BLE001  # its caller has it; the others go on
                refused.append(_failed(pending, error))
            else:
                pending.is_audited = rule.audit is not None
                admitted[command.call.number] = pending
                if not is_roomy:  # the next one may meet a limit because of this one
                    allowance.take(caller, [command], pending.weight)
        if admitted:
            if is_roomy:
                allowance.take(caller, map(_command_of, admitted.values()), sum(map(_weight_of, admitted.values())))
            self._send(admitted, caller, patience, tell)
        if refused:
            tell(refused)

    def _send(self, admitted: dict[int, P], caller: Caller, patience: Patience, tell: Tell[P]) -> None:
        """admitted: by the numbers of their calls."""
        commands, hear = list(map(_command_of, admitted.values())), partial(self._hear, admitted, patience, tell)
        self.replica.calls.submit_all(commands, patience, hear, caller.credential, caller.key)

    def _hear(self, admitted: dict[int, P], patience: Patience, tell: Tell[P], told: Sequence[Told]) -> None:
        answers: list[tuple[P, Answer]] = []
        ended = 0
        for number, outcome in told:
            pending = admitted[number] if type(outcome) is o.Queued else admitted.pop(number)
            if type(outcome) in _AS_THEY_ARE and not (pending.is_parked or pending.is_audited):
                pending.outcome, ended = outcome, ended + pending.weight
                answers.append((pending, outcome))
            elif outcome is o.Refusal.TOO_OLD and self._has_young_id(pending):
                pending.command = with_new_id(pending.command, self.replica.calls.new_call(), self.clock_ms)
                self._send({pending.command.call.number: pending}, pending.caller, patience, tell)
            else:
                try:
                    answers.append((pending, self._answer(pending, outcome)))
                except Exception as fault:  # noqa: BLE001  # its caller has it; it must not reach the replica's loop
                    answers.append(_failed(pending, fault))
        if ended:
            self.allowance.end(pending.caller.key, ended, is_parked=False)
        if answers:
            tell(answers)

    def _answer(self, pending: Pending, outcome: o.Outcome | RaftError) -> Answer:
        caller, allowance = pending.caller, self.allowance
        if type(outcome) is o.Queued:
            if not pending.is_parked:
                pending.is_parked = True
                allowance.park(caller.key, pending.weight)
            return outcome
        allowance.end(caller.key, pending.weight, is_parked=pending.is_parked)
        pending.outcome, pending.is_parked = outcome, False
        if pending.is_audited:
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
        if self.replica.monitor.is_quarantined:
            raise Refused(Reason.NO_LEADER, "this node's state is not that of its cluster; `lockd doctor` says why")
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


def _failed(pending: P, error: Exception) -> tuple[P, Answer]:
    """It has ended: leave() has nothing to count any more."""
    if pending.outcome is None:
        pending.outcome = o.Withdrawn()
    return pending, error


def _refused(pending: Pending, outcome: o.Outcome | RaftError) -> Refused:
    """For what callers see as an error."""
    match outcome:
        case NoLeader():
            return Refused(Reason.NO_LEADER, str(outcome))
        case OutcomeUnknown():
            return Refused(Reason.NO_ANSWER if rule_of(pending.command).reads else Reason.OUTCOME_UNKNOWN, str(outcome))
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
