"""Submits the Redis port's commands to the Raft log, with request IDs that the node generates."""

import asyncio
import os
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence

from lockd.access.admission import Admission, Answer, Pending
from lockd.access.idless_calls import NOT_AFTER_MS, generate_request
from lockd.access.validation import CLIENT_BYTES
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.commands import GENERATED_DIGEST
from lockd.raft.errors import OutcomeUnknown, RaftError
from lockd.raft.proposals import weight
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused

WITHDRAWN_MAX = 10_000
"""A node remembers the latest withdrawn acquisition of this many locks."""

_NOT_RETRIED = b"\x01"
"""A stand-in for a request's digest. Unlike with GENERATED_DIGEST, the node does not retry it once it has expired."""

type Build = Callable[[c.CallId, c.Request], c.Command]
"""Builds a command from its call ID and its request ID."""


class Proposer:
    """Commits commands for all Redis connections of a node.

    It numbers its requests and acknowledges their answers, as a lockd client does. Otherwise the cluster would keep a
    record of each request for five minutes, and a busy port would reach `records_per_caller_max`.
    """

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self.new_call = admission.replica.calls.new_call
        self._client = os.urandom(CLIENT_BYTES)
        self._unanswered: OrderedDict[int, None] = OrderedDict()
        """The sequence numbers of the requests in flight, in ascending order."""
        self._withdrawn: OrderedDict[str, tuple[c.Key, c.CallId]] = OrderedDict()
        """The request and the call of each lock's latest withdrawn acquisition, oldest first."""

    def check(self, build: Build, caller: Caller) -> None:
        """Raises Refused if the command is unauthorized or invalid, without submitting it."""
        call = self.new_call()
        self._admission.check(build(call, generate_request(call, caller.identity, self._admission.clock_ms)), caller)

    async def commit(self, command: c.Command, caller: Caller) -> o.Outcome:
        """Commits a command and returns its outcome, or raises Refused."""
        pending = Pending(command, weight(command), caller, time.monotonic())
        try:
            return await self._submit(pending)
        except asyncio.CancelledError:
            self._admission.abandon(pending, withdraws=False)
            raise

    def _submit(self, pending: Pending) -> asyncio.Future[o.Outcome]:
        answered: asyncio.Future[o.Outcome] = asyncio.get_running_loop().create_future()

        def on_answers(answers: Sequence[tuple[Pending, Answer]]) -> None:
            ((_, answer),) = answers
            if answered.done():
                return
            if isinstance(answer, Exception):
                answered.set_exception(answer)
            else:
                answered.set_result(answer)

        self._admission.submit([pending], self._admission.timeout(), on_answers)
        return answered

    async def commit_request(self, build: Build, caller: Caller, *, within_ms: int = 0) -> o.Outcome:
        """Works like commit(), for a command that needs a request ID.

        With `within_ms`, the cluster refuses a request that reaches the log later than that.
        """
        call = self.new_call()
        request = self._numbered_request(call, caller, within_ms)
        try:
            return await self.commit(build(call, request), caller)
        finally:
            del self._unanswered[call.number]

    def _numbered_request(self, call: c.CallId, caller: Caller, within_ms: int = 0) -> c.Request:
        """Returns a request ID that is not acknowledged until its call is removed from `_unanswered`."""
        self._unanswered[call.number] = None
        key = c.Key(caller.identity, c.CLIENT_ID + self._client + call.number.to_bytes(8))
        digest, answered = _NOT_RETRIED if within_ms else GENERATED_DIGEST, c.Answered(next(iter(self._unanswered)))
        return c.Request(key, digest, self._admission.clock_ms + (within_ms or NOT_AFTER_MS), answered)

    # -- acquisitions

    async def acquire(self, build: Build, caller: Caller, deliver: Callable[[o.Granted], Awaitable[None]]) -> bool:
        """Commits an Acquire, and returns whether it was granted. `deliver` prepares the reply to a grant.

        The request is withdrawn if its outcome is unknown, if the task is cancelled, or if `deliver` raises.

        The request is numbered, which identifies this port as its client. The cluster then waits for the holder when
        an operator stops it, even if it has no lease.
        """
        call = self.new_call()
        command = build(call, self._numbered_request(call, caller))
        pending = Pending(command, weight(command), caller, time.monotonic())
        try:
            outcome = await self._submit(pending)
            if isinstance(outcome, o.Granted):
                await deliver(outcome)
        except BaseException:
            self._withdraw(pending)
            raise
        finally:
            self._unanswered.pop(call.number, None)
        return isinstance(outcome, o.Granted)

    def _withdraw(self, pending: Pending) -> None:
        """Undoes an acquisition at once, if it may have been granted. Its client cannot retry with the same ID."""
        command, calls = pending.command, self._admission.replica.calls
        assert isinstance(command, c.Acquire)
        if pending.outcome is None:
            calls.abandon(command.call, disconnected=False)
            self._admission.abandon(pending, withdraws=False)
        elif isinstance(pending.outcome, o.Granted):
            calls.withdraw_grant(command)
        elif not isinstance(pending.outcome, OutcomeUnknown):  # The replica withdraws a call that has timed out.
            return
        self._client = os.urandom(CLIENT_BYTES)  # The withdrawal needs the request's record, so never acknowledge it.
        for want in command.wants:
            self._withdrawn[want.name] = command.request.key, command.call
        while len(self._withdrawn) > WITHDRAWN_MAX:
            self._withdrawn.popitem(last=False)

    async def finish_withdrawals(self, names: Sequence[str]) -> None:
        """Waits until this node's withdrawals of these locks are applied, so that a resent SET does not meet itself."""
        for name in names:
            if withdrawn := self._withdrawn.get(name):
                key, call = withdrawn
                await self._commit_own(c.Withdraw(call=self.new_call(), key=key, ended=call))
                if self._withdrawn.get(name) is withdrawn:
                    del self._withdrawn[name]

    async def keep(self, token: int) -> bool:
        """Makes sure that no node can withdraw a hold any more. Returns False if it has ended.

        A client whose SET got no reply may find its value through another node and start to work, long before the first
        node notices that it has left. So this repeats the hold's request, which marks the grant as delivered.
        """
        state = self._admission.replica.state
        if (hold := state.holds.get(token)) is None:
            return False
        if hold.call is None or (record := state.records.get(hold.key)) is None:
            return True
        request = c.Request(hold.key, record.asked, not_after_ms=0)  # Without its record, it is too old to be granted.
        await self._commit_own(c.Acquire(call=self.new_call(), request=request, wants=hold.wants))
        return token in self._admission.replica.state.holds

    async def _commit_own(self, command: c.Command) -> None:
        """Commits a command of the node itself, which needs no admission. Raises Refused if there is no answer."""
        try:
            await self._admission.replica.calls.propose(command, self._admission.timeout().work_s)
        except RaftError as error:
            raise Refused(Reason.NO_ANSWER, f"{error}; nothing was done") from error
