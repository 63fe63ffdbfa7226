"""Implements lockapi.Locking, the API of the Go lockd.

It identifies locks by name alone, and reports a conflict as False, never as a gRPC error. Free does the same as Unlock
but also reports who holds the lock. Only the REST API uses it.

The API has no request IDs. The node generates one for each call, so that its own retries take effect once. A client's
retry counts as a new call.
"""

import structlog

from lockd.access.admission import Admission
from lockd.access.idless_calls import generate_request
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.server.services import translate
from lockd.serving.caller import Caller
from lockd_client.proto import lockapi_pb2 as pb
from lockd_client.proto.lockd_pb2 import UnlockResponse

log = structlog.get_logger("lockd.server.compat")


class Locking:
    """Serves the lockapi calls. A method raises Refused if its call fails."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def IsLocked(self, message: pb.LockName, caller: Caller) -> pb.LockState:  # noqa: N802 - gRPC's name
        outcome = await self._admission.commit(c.IsLocked(call=self._new_call(), name=message.name), caller)
        assert isinstance(outcome, o.LockState)
        return pb.LockState(name=message.name, is_locked=outcome.holders_count > 0)

    async def Unlock(self, message: pb.LockName, caller: Caller) -> pb.LockResult:  # noqa: N802 - gRPC's name
        return pb.LockResult(success=(await self.Free(message, caller)).released)

    async def Lock(self, message: pb.LockName, caller: Caller) -> pb.LockResult:  # noqa: N802 - gRPC's name
        owner = f"lockapi@{caller.peer}"[: self._admission.limits.owner_bytes]
        call = self._new_call()
        wants = (c.Want(message.name, c.Mode.EXCLUSIVE),)
        acquire = c.Acquire(
            call=call, request=self._request(call, caller), wants=wants, owner=owner, by_name=True, in_use=True
        )
        outcome = await self._admission.commit(acquire, caller)
        return pb.LockResult(success=isinstance(outcome, o.Granted))

    async def Free(self, message: pb.LockName, caller: Caller) -> UnlockResponse:  # noqa: N802 - named like the RPCs
        """Releases a lock by name, but only if this caller acquired it by name alone and without a lease."""
        call = self._new_call()
        release = c.Release(call=call, request=self._request(call, caller), name=message.name, by_name=True)
        outcome = await self._admission.commit(release, caller)
        if isinstance(outcome, o.NotHeld) and outcome.holders:
            log.info("unlock by name refused", name=message.name, peer=caller.peer, token=outcome.holders[0].token)
        return UnlockResponse(**translate.unlock_response(outcome, self._admission.clock_ms))

    def _new_call(self) -> c.CallId:
        return self._admission.replica.calls.new_call()

    def _request(self, call: c.CallId, caller: Caller) -> c.Request:
        return generate_request(call, caller.identity, self._admission.clock_ms)
