"""Drives the client's engine without I/O."""

from typing import Any

from lockd_client import RequestId
from lockd_client._config.settings import Settings
from lockd_client._engine.cluster_survey import OLDEST_VERSION
from lockd_client._engine.engine import Engine
from lockd_client._engine.links import Action, UnaryCall
from lockd_client._engine.operation import Link, Operation, ignore_result
from lockd_client._engine.placement import BUSY_CALLS
from lockd_client._holds.lock_calls import lock
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._rpc import calls
from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import Failure
from lockd_client.proto import lockd_pb2

WANTS = LockSpec(names=(("a", False),), ttl=30)
GRANTED = lockd_pb2.LockResponse(outcome=lockd_pb2.GRANTED, acquired=True, token=7, lease_remaining_ms=30_000)
QUEUED = lockd_pb2.LockResponse(outcome=lockd_pb2.QUEUED)


class Bench:
    """An engine with a manual clock, whose nodes respond only when the test says so."""

    def __init__(self, *endpoints: str) -> None:
        settings = Settings(endpoints=endpoints or ("a:1",))
        self.engine = Engine(settings.endpoints, Credentials(settings), timeout=10, rng=lambda: 1.0, random_bytes=bytes)
        self.time = 100.0
        self.done: list[Operation] = []

    def submit(self, call: Call[Any]) -> Operation:
        return self.engine.submit(call, self.done.append, self.time)

    def lock(
        self, *, wait: float = 0.0, on_abandon: OnAbandon = OnAbandon.CANCEL, request: RequestId | None = None
    ) -> Operation:
        return self.submit(lock(WANTS, wait=wait, on_abandon=on_abandon, request=request))

    def be_busy(self) -> None:
        """Makes the client count as busy, with calls that are abandoned before they are sent."""
        for _ in range(BUSY_CALLS):
            self.engine.abandon(self.engine.submit(calls.is_locked("a"), ignore_result, self.time), self.time)

    @property
    def link(self) -> Link:
        link = self.engine.links.current
        assert link is not None
        return link

    def out(self, link: Link | None = None) -> list[lockd_pb2.Operation]:
        """Returns the operations that the engine writes to a link now."""
        message = self.engine.take_outbox(link or self.link, self.time)
        return [] if message is None else list(message.operations)

    def say(self, link: Link, *results: lockd_pb2.Result, leader: str = "") -> None:
        self.engine.received(link, lockd_pb2.StreamResponse(results=results, leader_address=leader), self.time)

    def open(self, link: Link | None = None, **status: Any) -> Link:
        """Opens a link by answering its first Status call. The node vouches for the other endpoints."""
        link = link or self.link
        (question,) = self.out(link)
        assert question.WhichOneof("what") == "status"
        usual: dict[str, Any] = {
            "clock_ms": 1000,
            "node_id": 1,
            "leader_id": 1,
            "machine_version": OLDEST_VERSION,
            "cluster_id": "c" * 16,
        }
        peers = [lockd_pb2.Peer(address=each, connected=True) for each in self.engine.links.picker.endpoints]
        merged: dict[str, Any] = usual | {"cluster_id": "c" * 16, "peers": peers} | status
        answer = lockd_pb2.StatusResponse(**merged)
        self.say(link, lockd_pb2.Result(id=question.id, status=answer))
        return link

    def refuse(self, link: Link, operation: lockd_pb2.Operation, code: int, reason: str) -> None:
        error = lockd_pb2.Error(code=code, reason=reason)
        self.say(link, lockd_pb2.Result(id=operation.id, error=error))

    def break_off(self, link: Link) -> None:
        self.engine.broken(link, Failure(endpoint=link.endpoint, code="UNAVAILABLE"), self.time)

    def pass_time(self, seconds: float) -> None:
        self.time += seconds
        self.engine.due(self.time)

    def answer_probes(self) -> list[Action]:
        """Lets the probed nodes report that node 1 still leads. Returns all the actions that were pending."""
        actions = self.engine.take_actions()
        for probe in [action for action in actions if isinstance(action, UnaryCall)]:
            self.engine.returned(probe.key, lockd_pb2.StatusResponse(leader_id=1, cluster_id="c" * 16), self.time)
        return actions

    def actions(self, kind: type) -> list[Any]:
        return [action for action in self.engine.take_actions() if isinstance(action, kind)]
