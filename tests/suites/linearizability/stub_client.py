"""Makes calls through plain gRPC stubs, retries them until they are answered, and records them."""

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, NamedTuple

import grpc

from lockd_client.proto import lockd_pb2 as pb
from tests.integration.raw import NOT_AFTER_MS, Raw, reason_of
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.history import Call, Holder, IsLocked, List, Lock, Operation, Unlock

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


class Exchange(NamedTuple):
    """A response, which is None if the request was withdrawn, and the attempts that could have caused it."""

    response: Any
    sent: float
    nodes: tuple[int, ...]


class StubClient(Client):
    """Makes unary calls to any of the given nodes."""

    largest_set = 2

    def __init__(self, name: str, nodes: Mapping[int, Raw], rng: Random, began: float) -> None:
        super().__init__(name, rng, began)
        self.nodes = nodes
        self._node = rng.choice([*nodes])
        self._clock_ms = 0

    def lock(self, modes: dict[str, str], ttl_s: float) -> int:
        owner = self._new_owner()
        wants = [pb.Want(name=name, mode=mode) for name, mode in modes.items()]
        request = pb.LockRequest(wants=wants, owner=owner, ttl_ms=round(1000 * ttl_s), request=self._new_id())
        exchange = self._send(lambda node: node.lock, request, is_write=True)
        if exchange.response is None:
            lock = Lock(owner, modes, ttl_s, "WITHDRAWN")
        else:
            lock = Lock(owner, modes, ttl_s, pb.Outcome.Name(exchange.response.outcome), exchange.response.token)
        self._record(exchange, lock)
        return lock.token if lock.outcome == "GRANTED" else 0

    def unlock(self, token: int) -> None:
        request = pb.UnlockRequest(token=token, request=self._new_id())
        exchange = self._send(lambda node: node.unlock, request, is_write=True)
        self._record(exchange, Unlock(token, pb.Outcome.Name(exchange.response.outcome)))

    def holders_of(self, name: str) -> list[Holder]:
        exchange = self._send(lambda node: node.is_locked, pb.IsLockedRequest(name=name), is_write=False)
        holders = _holders(exchange.response.holders)
        self._record(exchange, IsLocked(name, exchange.response.is_locked, holders))
        return holders

    def list_all(self) -> list[Holder]:
        exchange = self._send(lambda node: node.list, pb.ListRequest(limit=1000), is_write=False)
        assert not exchange.response.next, "the holds do not fit on one page"
        holders = _holders(exchange.response.holders)
        self._record(exchange, List(holders))
        return holders

    def _send(self, method: Callable[[Raw], Any], request: object, *, is_write: bool) -> Exchange:
        """Sends a request until it is answered. A write counts from its first attempt, and a read from its last."""
        times: list[float] = []
        nodes: list[int] = []
        timeout_s = TIMEOUT_STEP_S
        while True:
            self._pause()
            if nodes or self.rng.random() < MOVE_CHANCE:
                self._node = self.rng.choice([*self.nodes])
            nodes.append(self._node)
            times.append(self._now())
            is_hasty = is_write and self.rng.random() < HASTY_CHANCE
            try:
                response = method(self.nodes[self._node])(request, timeout=HASTY_TIMEOUT_S if is_hasty else timeout_s)
            except grpc.RpcError as error:
                if reason_of(error) == "WITHDRAWN":
                    return Exchange(None, times[0], tuple(nodes))
                if error.code() != grpc.StatusCode.UNAVAILABLE and reason_of(error) not in RETRIED_REASONS:
                    raise
                if self._now() - times[-1] > timeout_s / 2:  # A node gives up shortly before the deadline.
                    timeout_s += TIMEOUT_STEP_S
                continue
            self._clock_ms = response.clock_ms
            if not is_write:
                return Exchange(response, times[-1], (self._node,))
            if self.rng.random() >= DISCARD_CHANCE:
                return Exchange(response, times[0], tuple(nodes))

    def _record(self, exchange: Exchange, operation: Operation) -> None:
        self.calls.append(Call(exchange.sent, self._now(), operation, exchange.nodes))

    def _new_id(self) -> pb.RequestId:
        return pb.RequestId(id=self.rng.randbytes(16), not_after_ms=self._clock_ms + NOT_AFTER_MS)


def _holders(messages: Iterable[pb.Holder]) -> list[Holder]:
    return [Holder(each.name, pb.Mode.Name(each.mode), each.owner, each.token) for each in messages]
