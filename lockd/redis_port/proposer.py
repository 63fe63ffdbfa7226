"""Submits the Redis port's commands to the Raft log, with request IDs that the node generates."""

import asyncio
import os
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence

from lockd.access.admission import Admission, Answer, Pending
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.idless_calls import GENERATED_DIGEST, NOT_AFTER_MS, generate_request
from lockd.access.validation import CLIENT_BYTES
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.proposals import weight

_NOT_RETRIED = b"\x01"
"""This replaces a request's digest. Unlike with GENERATED_DIGEST, the node does not retry it once it has expired."""

Build = Callable[[c.CallId, c.Request], c.Command]
"""This function builds a command from its call ID and its request ID."""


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

    def check(self, build: Build, caller: Caller) -> None:
        """Raises Refused if the command is unauthorized or invalid, without submitting it."""
        call = self.new_call()
        self._admission.check(build(call, generate_request(call, caller.identity, self._admission.clock_ms)), caller)

    async def commit(self, command: c.Command, caller: Caller) -> o.Outcome:
        """Commits a command and returns its outcome, or raises Refused.

        If the outcome of an Acquire is unknown, the node withdraws it. If the task is cancelled, the node only stops
        sending it. The client was not told that it failed, and may find its value with GET and go on to use the lock.
        """
        answered: asyncio.Future[o.Outcome] = asyncio.get_running_loop().create_future()

        def on_answers(answers: Sequence[tuple[Pending, Answer]]) -> None:
            ((_, answer),) = answers
            if answered.done():
                return
            if isinstance(answer, Exception):
                answered.set_exception(answer)
            else:
                answered.set_result(answer)

        pending = Pending(command, weight(command), caller, time.monotonic())
        self._admission.submit([pending], self._admission.timeout(), on_answers)
        try:
            return await answered
        except asyncio.CancelledError:
            self._admission.abandon(pending, withdraws=False)
            raise

    async def commit_request(
        self, build: Build, caller: Caller, *, is_numbered: bool = True, within_ms: int = 0
    ) -> o.Outcome:
        """Works like commit(), for a command that needs a request ID.

        A numbered request identifies this port as its client. The cluster then waits for the holder when an operator
        stops it, and takes a release as its confirmation. With `within_ms`, the cluster refuses a numbered request that
        reaches the log later than that.
        """
        call, clock_ms = self.new_call(), self._admission.clock_ms
        if not is_numbered:
            return await self.commit(build(call, generate_request(call, caller.identity, clock_ms)), caller)
        self._unanswered[call.number] = None
        key = c.Key(caller.identity, c.CLIENT_ID + self._client + call.number.to_bytes(8))
        digest, answered = _NOT_RETRIED if within_ms else GENERATED_DIGEST, c.Answered(next(iter(self._unanswered)))
        request = c.Request(key, digest, clock_ms + (within_ms or NOT_AFTER_MS), answered)
        try:
            return await self.commit(build(call, request), caller)
        except Refused as refused:
            if refused.reason is Reason.OUTCOME_UNKNOWN:
                # The withdrawal needs the request's record, so it must never be acknowledged.
                self._client = os.urandom(CLIENT_BYTES)
            raise
        finally:
            del self._unanswered[call.number]

    def release_later(self, token: int, caller: Caller) -> None:
        """Releases a hold whose client got an error instead of the grant, as soon as there is a leader."""
        call = self.new_call()
        request = generate_request(call, caller.identity, self._admission.clock_ms)
        release = c.Release(call=call, request=request, token=token, unused=True)
        self._admission.replica.calls.submit(release, lambda _outcome: None, NOT_AFTER_MS / 1000, caller.credential)
