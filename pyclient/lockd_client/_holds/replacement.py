"""Tracks a Convert or TakeOver request until the client knows which fencing token counts.

Both calls replace a hold with one that has a new token, and neither can be undone. If the response is lost or the
caller stops waiting, the client cancels the request in the background. The response to Cancel says either that the
request will never take effect, or what the new token is. Until then:

- A renewal of the old token may be rejected although the lock is still held, so that does not count as a loss. The
  deadline stays valid, because a conversion keeps the lease.
- Nothing is released. A release is put off until the token is known, so that exactly one Unlock is sent.

A request goes through these stages, and its outcome is applied on reaching SETTLED or RECOVERED:

    AWAITED ---- the caller gets the response, or an error that leaves no doubt ----> SETTLED
       |
       | the caller stops waiting, or the outcome is unknown
       v
    ABANDONED -- the response had already arrived, or that of Cancel arrives -------> RECOVERED

The engine must be locked for every method except `find_outcome()`.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

from lockd_client._engine import losses
from lockd_client._engine.engine import Engine
from lockd_client._engine.leases import Lease
from lockd_client._engine.losses import Loss
from lockd_client._engine.operation import Answer, Operation
from lockd_client._engine.request_ids import cancel
from lockd_client._holds.lock_items import HeldSlots, Items, slots_in
from lockd_client._holds.session_state import Driver
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Call, Flow, OnAbandon
from lockd_client.clock import now
from lockd_client.errors import ClientClosed, RequestTooOld
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId, Slots


@dataclass(frozen=True, slots=True)
class Settlement:
    """The outcome of a request to replace a hold.

    Attributes:
        token: The new fencing token, or 0 if the request was not granted.
        slots: The slots of the new hold, or None if the response does not list them.
        loss: Set if the hold has ended, or its token can no longer be found out.
    """

    token: int = 0
    slots: HeldSlots | None = None
    loss: Loss | None = None


UNCHANGED = Settlement()
LOST = Settlement(loss=losses.NOT_HELD)
UNKNOWN = Settlement(loss=losses.TOKEN_UNKNOWN)


def settlement_of(response: lockd_pb2.LockResponse) -> Settlement:
    if response.acquired:
        return Settlement(response.token, slots_in(response.granted))
    return LOST if response.outcome in (lockd_pb2.NOT_HELD, lockd_pb2.LOST) else UNCHANGED


def _after_cancel(response: lockd_pb2.CancelResponse) -> Settlement:
    return LOST if response.outcome == lockd_pb2.LOST else Settlement(response.token)


class _Stage(Enum):
    AWAITED = auto()
    SETTLED = auto()
    ABANDONED = auto()
    RECOVERED = auto()


_AFTER_SETTLING = {_Stage.AWAITED: _Stage.SETTLED, _Stage.ABANDONED: _Stage.RECOVERED}


class Replacement:
    """One request that replaces the hold with `token`.

    `target` is what a conversion asks for, and is None for a takeover. `on_settled` is called once with the outcome,
    unless the hold was released first. `on_slots` is called with the new token and its slots if those arrive later.
    """

    def __init__(
        self,
        engine: Engine,
        lease: Lease,
        token: int,
        message: lockd_pb2.ConvertRequest | lockd_pb2.TakeOverRequest,
        *,
        target: Items | None,
        on_settled: Callable[[Settlement], None],
        on_slots: Callable[[int, HeldSlots], None],
    ) -> None:
        self.call = Call(
            methods.TAKE_OVER if target is None else methods.CONVERT,
            message,
            self._decode,
            on_abandon=OnAbandon.CANCEL,
            issued=lease.opened,
            undo=self._on_abandoned,
        )
        self.target = target
        self.is_released = False  # The hold is to be released, under whichever token counts. Any stage allows this.
        self._engine, self._lease, self._token = engine, lease, token
        self._on_settled, self._on_slots = on_settled, on_slots
        self._stage = _Stage.AWAITED
        self._response: lockd_pb2.LockResponse | None = None
        self._request: RequestId | None = None  # This is set once the request is being cancelled.

    @property
    def is_abandoned(self) -> bool:
        """Whether the caller has left without the response."""
        return self._stage in (_Stage.ABANDONED, _Stage.RECOVERED)

    # ---- the transitions

    def settle(self, outcome: Settlement) -> None:
        """Applies the outcome. Only the first call has an effect."""
        if self._stage not in _AFTER_SETTLING:
            return
        self._stage = _AFTER_SETTLING[self._stage]
        lease, token = self._lease, outcome.token or self._token
        if not lease.session_id:
            lease.end_replacement(token, now())
            if lease in self._engine.leases:
                self._engine.leases.keep(lease)
        if self.is_released:
            unlock = calls.unlock_lost if lease.has_expired(now()) else calls.unlock
            self._engine.background(unlock(token).issued_at(lease.opened), now())
        else:
            self._on_settled(outcome)

    def _abandon(self) -> None:
        if self._stage is _Stage.AWAITED:
            self._stage = _Stage.ABANDONED
        if self.target is None:  # Nobody will ever have the ticket.
            self.is_released = True

    # ---- events in the caller's flow

    def begin(self) -> None:
        """Tells the lease that the request is about to be sent."""
        if not self._lease.session_id:
            self._lease.is_replacing = True

    def _decode(self, response: lockd_pb2.LockResponse, _sent: float) -> lockd_pb2.LockResponse:
        self._response = response
        return response

    def on_error(self, error: BaseException) -> None:
        """Handles an exception in the caller's flow, which a signal handler can raise at any point."""
        if self._stage is not _Stage.AWAITED:
            return
        if self._response is not None:
            self._abandon()
            self.settle(settlement_of(self._response))
        else:  # The engine would have abandoned a request that may have taken effect, unless it was closed.
            self.settle(UNKNOWN if isinstance(error, ClientClosed) else UNCHANGED)

    def find_outcome(self, driver: Driver) -> Flow[None]:
        """Settles an abandoned request now. This does nothing if its caller is still waiting for the response."""
        if self._request is None:
            return
        call = replace(cancel(self._request), on_abandon=OnAbandon.DROP)
        try:
            outcome = _after_cancel((yield call.issued_at(self._lease.opened)))
        except RequestTooOld:
            outcome = UNCHANGED
        with driver.locked_engine():
            self.settle(outcome)

    # ---- events in the engine

    def _on_abandoned(self, operation: Operation) -> None:
        """Takes charge of a request whose caller will not see a response."""
        self._abandon()
        if isinstance(operation.result, Answer):
            self.settle(settlement_of(operation.result.message))
        elif operation.request is not None:
            self._request = operation.request
            self._submit(cancel(self._request, math.inf).issued_at(self._lease.opened), self._on_cancelled)

    def _on_cancelled(self, operation: Operation) -> None:
        result, request = operation.result, self._request
        assert request is not None
        if isinstance(result, Answer):
            outcome = _after_cancel(result.message)
        else:  # The cluster remembers a granted request while its hold lasts, so TOO_OLD means that there is none.
            outcome = UNCHANGED if isinstance(result, RequestTooOld) else UNKNOWN
        self.settle(outcome)
        if outcome.token and not self.is_released and any(isinstance(item, Slots) for item in self.target or ()):
            self._fetch_slots(request)
        else:
            self._engine.acknowledge(request)

    def _fetch_slots(self, request: RequestId) -> None:
        """Sends a granted request again, because only its own response lists the slot numbers."""

        def done(operation: Operation) -> None:
            result = operation.result
            if isinstance(result, Answer) and result.message.acquired:
                self._on_slots(result.message.token, slots_in(result.message.granted))

        self._submit(replace(self.call, request=request, timeout=math.inf, on_abandon=OnAbandon.DROP, undo=None), done)

    def _submit(self, call: Call[Any], done: Callable[[Operation], None]) -> None:
        self._engine.submit(call, done, now()).is_background = True
