"""Makes calls through plain gRPC stubs, retries them until they are answered, and records them."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple

import grpc

from lockd_client.proto import lockd_pb2 as pb
from tests.integration.raw import NOT_AFTER_MS, Raw, reason_of
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.history import (
    Call,
    CloseSession,
    Get,
    Holder,
    IsLocked,
    KeepAlive,
    List,
    Lock,
    OpenSession,
    Operation,
    Renew,
    Unlock,
    Waiter,
)

TIMEOUT_STEP_S = 0.5
"""After each timeout, the next attempt gets this much more time, so that calls also succeed on a slow machine."""
HASTY_TIMEOUT_S = 0.005

MOVE_CHANCE = 0.2
"""The chance that a call goes to a random node, instead of the one that answered last."""
HASTY_CHANCE = 0.05
"""The chance that an attempt at a write gets only HASTY_TIMEOUT_S, so that it may be abandoned halfway."""
DISCARD_CHANCE = 0.1
"""The chance that the response to a write is treated as lost, so that a request that took effect is sent again."""

RETRIED_REASONS = ("", "OUTCOME_UNKNOWN", "DEADLINE_REACHED", "SUPERSEDED")
"""These errors are retried, as is any with the status UNAVAILABLE. One without a reason comes from gRPC itself."""
FINAL_REASONS = ("WITHDRAWN", "SESSION_ENDED")
"""These errors are recorded as outcomes."""


class Exchange(NamedTuple):
    """A response or one of FINAL_REASONS, and the attempts that could have caused it."""

    response: Any
    reason: str
    sent: float
    nodes: tuple[int, ...]

    @property
    def outcome(self) -> str:
        return self.reason or pb.Outcome.Name(self.response.outcome)


class StubClient(Client):
    """Makes unary calls to any of the given nodes."""

    largest_set = 2

    def __init__(self, name: str, group: str, nodes: Mapping[int, Raw], rng: Random, began: float) -> None:
        super().__init__(name, group, rng, began)
        self.nodes = nodes
        self._node = rng.choice([*nodes])
        self._clock_ms = 0

    def lock(self, modes: dict[str, str], ttl_s: float, *, wait_s: float = 0, session: int = 0) -> int:
        lock = Lock(self._new_owner(), modes, ttl_s, "", wait_s=wait_s, session=session)
        exchange = self._send("lock", self._request(lock), is_write=True, waits=wait_s > 0)
        lock = replace(lock, outcome=exchange.outcome)
        if exchange.response is not None:
            lock = replace(lock, token=exchange.response.token, waited_s=exchange.response.waited_ms / 1000)
        self._record(exchange, lock)
        return lock.token if lock.outcome == "GRANTED" else 0

    def lock_and_cancel(self, modes: dict[str, str], ttl_s: float, *, wait_s: float, session: int = 0) -> None:
        """Cancels a request while its call is open, through any node. The request may have been granted by then."""
        lock = Lock(self._new_owner(), modes, ttl_s, "CANCELLED", wait_s=wait_s, session=session)
        request = self._request(lock)
        self._pause()
        sent = self.now()
        call = self.nodes[self._node].lock.future(request)
        try:
            self._pause()
            exchange = self._send("cancel", pb.CancelRequest(request=request.request), is_write=True)
            self._record(exchange._replace(sent=sent), replace(lock, outcome=exchange.outcome))
        finally:
            call.cancel()

    def unlock(self, token: int) -> None:
        exchange = self._send("unlock", pb.UnlockRequest(token=token, request=self._new_id()), is_write=True)
        self._record(exchange, Unlock(token, exchange.outcome))

    def renew(self, token: int, ttl_s: float) -> bool:
        exchange = self._send("renew", pb.RenewRequest(token=token, ttl_ms=round(1000 * ttl_s)), is_write=False)
        self._record(exchange, Renew(token, ttl_s, exchange.outcome))
        return exchange.outcome == "RENEWED"

    def open_session(self, ttl_s: float) -> int:
        """Returns the ID of a new session, or 0 if it ended before the client learned of it."""
        request = pb.OpenSessionRequest(ttl_ms=round(1000 * ttl_s), request=self._new_id())
        exchange = self._send("open_session", request, is_write=True)
        if exchange.reason:
            return 0
        self._record(exchange, OpenSession(exchange.response.session_id, ttl_s))
        return int(exchange.response.session_id)

    def keep_alive(self, session: int, ttl_s: float) -> bool:
        """Tries to renew a session whose TTL is `ttl_s`, and returns whether it was renewed."""
        exchange = self._send("keep_alive", pb.KeepAliveRequest(session_id=session), is_write=False)
        self._record(exchange, KeepAlive(session, ttl_s, exchange.reason or "RENEWED"))
        return not exchange.reason

    def close_session(self, session: int) -> None:
        exchange = self._send("close_session", pb.CloseSessionRequest(session_id=session), is_write=True)
        self._record(exchange, CloseSession(session))

    def holders_of(self, name: str) -> list[Holder]:
        exchange = self._send("is_locked", pb.IsLockedRequest(name=name), is_write=False)
        holders = _holders(exchange.response.holders)
        self._record(exchange, IsLocked(name, exchange.response.is_locked, holders))
        return holders

    def get(self, name: str) -> None:
        """Records the holders and the queue of one lock."""
        exchange = self._send("get", pb.GetRequest(name=name), is_write=False)
        waiters = [Waiter(pb.Mode.Name(each.mode), each.owner, each.arrival) for each in exchange.response.waiters]
        self._record(exchange, Get(name, _holders(exchange.response.holders), waiters))

    def list_all(self) -> list[Holder]:
        exchange = self._send("list", pb.ListRequest(prefix=self.group, limit=1000), is_write=False)
        assert not exchange.response.next, "the holds do not fit on one page"
        holders = _holders(exchange.response.holders)
        self._record(exchange, List(holders))
        return holders

    def _send(self, method: str, request: object, *, is_write: bool, waits: bool = False) -> Exchange:
        """Sends a request until it is answered. A write counts from its first attempt, and a read from its last.

        A renewal counts as a read. Its earlier attempts can only make a lease end later, which the model always allows.
        """
        times: list[float] = []
        nodes: list[int] = []
        timeout_s = TIMEOUT_STEP_S
        while True:
            self._pause()
            if nodes or self.rng.random() < MOVE_CHANCE:
                self._node = self.rng.choice([*self.nodes])
            nodes.append(self._node)
            times.append(self.now())
            is_hasty = is_write and self.rng.random() < HASTY_CHANCE
            stub = getattr(self.nodes[self._node], method)
            response, reason = _attempt(stub, request, HASTY_TIMEOUT_S if is_hasty else timeout_s, waits=waits)
            if response is not None:
                self._clock_ms = response.clock_ms
            elif reason not in FINAL_REASONS:
                if self.now() - times[-1] > timeout_s / 2:  # A node gives up shortly before the deadline.
                    timeout_s += TIMEOUT_STEP_S + self.delay_s
                continue
            if not is_write:
                return Exchange(response, reason, times[-1], (self._node,))
            if self.rng.random() >= DISCARD_CHANCE:
                return Exchange(response, reason, times[0], tuple(nodes))

    def _request(self, lock: Lock) -> pb.LockRequest:
        return pb.LockRequest(
            wants=[pb.Want(name=name, mode=mode) for name, mode in lock.modes.items()],
            owner=lock.owner,
            ttl_ms=round(1000 * lock.ttl_s),
            wait_ms=round(1000 * lock.wait_s),
            session_id=lock.session,
            request=self._new_id(),
        )

    def _record(self, exchange: Exchange, operation: Operation) -> None:
        self.calls.append(Call(exchange.sent, self.now(), operation, exchange.nodes))

    def _new_id(self) -> pb.RequestId:
        return pb.RequestId(id=self.rng.randbytes(16), not_after_ms=self._clock_ms + NOT_AFTER_MS)


def _attempt(stub: Any, request: object, timeout_s: float, *, waits: bool) -> tuple[Any, str]:
    """Returns the response, or None and the reason of an expected error.

    A node would end a wait at its call's deadline. So such a call has none, and the client disconnects instead.
    """
    try:
        if not waits:
            return stub(request, timeout=timeout_s), ""
        call = stub.future(request)
        try:
            return call.result(timeout_s), ""
        finally:
            call.cancel()
    except grpc.FutureTimeoutError:
        return None, ""
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE and reason_of(error) not in RETRIED_REASONS + FINAL_REASONS:
            raise
        return None, reason_of(error)


def _holders(messages: Iterable[pb.Holder]) -> list[Holder]:
    return [Holder(each.name, pb.Mode.Name(each.mode), each.owner, each.token) for each in messages]
