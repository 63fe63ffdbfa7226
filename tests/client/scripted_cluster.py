"""Runs the client's engine against scripted nodes, in simulated time."""

import math
import random
from collections.abc import Callable
from functools import partial
from typing import Any

import grpc

from lockd_client._config.settings import Settings
from lockd_client._engine.cluster_survey import OLDEST_VERSION
from lockd_client._engine.engine import Engine
from lockd_client._engine.leases import Lease
from lockd_client._engine.links import KeepOnly, Open, Replace, UnaryCall
from lockd_client._engine.operation import Link, Operation, ignore_result
from lockd_client._rpc import calls, methods
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import NO_LEADER, OUTCOME_UNKNOWN, Failure
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.values import State
from tests.client.engine_bench import QUEUED

VOTERS = ("a:1", "b:1", "c:1")
LEARNER = "d:1"
NODES = (*VOTERS, LEARNER)
DOWN, SILENT = -1.0, math.inf
"""The response times of a node that refuses connections, and of one that never responds."""
STEP_DOWN_S = 1.1
"""A node that is cut off from its peers goes on naming a leader for this long."""


class Client:
    """Runs an engine against scripted nodes in simulated time. Node "a:1" leads at first.

    `response_s` has each node's response time, and `log_s` is the extra time that calls other than Status take.
    """

    def __init__(self, seed: int = 0, endpoints: tuple[str, ...] = VOTERS, token: str | None = None) -> None:
        credentials = Credentials(Settings(endpoints=("localhost:1",), token=token))
        self.engine = Engine(endpoints, credentials, timeout=10, rng=random.Random(seed).random)
        self.time, self.leader, self.term, self.log_s = 100.0, "a:1", 1, 0.0
        self.response_s = dict.fromkeys(NODES, 0.001)
        self.partitioned: set[str] = set()  # These nodes answer pings, but all other calls time out there.
        self.leaderless: set[str] = set()
        self.stalled: set[str] = set()
        self.sent: list[tuple[str, str]] = []  # The node and the method of each attempt, except for Status calls.
        self.opened: list[tuple[float, str]] = []
        self.probed: list[str] = []
        self.replaced: list[str] = []
        self.channels: set[str] = set()
        self.states: list[State] = []
        self.pings = 0
        self.slow_node = ""
        self.round_trip_s = 0.001  # between the nodes
        self._events: list[tuple[float, Callable[[], None]]] = []

    @property
    def node(self) -> str:
        assert self.engine.links.current is not None
        return self.engine.links.current.endpoint

    def hold(self, ttl: float = 30) -> Lease:
        """Connects, and starts to renew a lease."""
        self.call()
        lease = Lease(ttl, deadline=self.time + ttl, sent=self.time, token=7)
        lease.listen(self.states.append)
        self.engine.leases.keep(lease)
        return lease

    def start(self) -> Operation:
        return self.engine.submit(calls.is_locked("a"), ignore_result, self.time)

    def finish(self, operation: Operation) -> float:
        """Runs until a call has been answered, and returns how long it took."""
        while operation.result is None:
            self.run(0.01)
        assert not isinstance(operation.result, Exception), operation.result
        return operation.ended - operation.began

    def call(self) -> float:
        return self.finish(self.start())

    def elect(self, leader: str, after: float = 0.0) -> None:
        def elected() -> None:
            self.leader, self.term = leader, self.term + 1

        self._events.append((self.time + after, elected))

    def cut_off(self, *nodes: str) -> None:
        self.partitioned = set(nodes)
        self._events.append((self.time + STEP_DOWN_S, lambda: self.leaderless.update(nodes)))

    def run(self, seconds: float) -> None:
        end = self.time + seconds
        while True:
            self._perform_actions()
            moment = min([self.engine.alarm, *(moment for moment, _ in self._events)])
            self.time = max(self.time, min(moment, end))
            if moment > end:
                return
            due = [event for at, event in self._events if at <= self.time]
            self._events = [each for each in self._events if each[0] > self.time]
            for event in due:
                event()
            if self.engine.alarm <= self.time:
                self.engine.due(self.time)

    def _perform_actions(self) -> None:
        engine = self.engine
        for action in engine.take_actions():
            if isinstance(action, Open):
                self.opened.append((self.time, action.link.endpoint))
                self.channels.add(action.link.endpoint)
            elif isinstance(action, KeepOnly):
                self.channels &= {action.endpoint}
            elif isinstance(action, Replace):
                self.replaced.append(action.endpoint)
            elif isinstance(action, UnaryCall) and action.method is not methods.STATUS:
                self._start_unary(action)
            elif isinstance(action, UnaryCall):
                self.probed.append(action.endpoint)
                self._later(action.endpoint, 0.0, lambda ask=action: self._return(ask))
        for link in list(engine.links.all):
            if self.response_s[link.endpoint] == DOWN:
                refused = Failure(endpoint=link.endpoint, code="UNAVAILABLE", sent=False)
                self._later(
                    link.endpoint, 0.0, lambda link=link, refused=refused: engine.broken(link, refused, self.time)
                )
            elif request := engine.take_outbox(link, self.time):
                for sent in request.operations:
                    self.pings += sent.HasField("status")
                    if not sent.HasField("status"):
                        self.sent.append((link.endpoint, str(sent.WhichOneof("what"))))
                    extra_s, respond = 0.0 if sent.HasField("status") else self.log_s, self._respond
                    is_stuck = link.endpoint in self.partitioned and not sent.HasField("status")
                    if is_stuck or extra_s > sent.timeout_ms / 1000:
                        extra_s, respond = sent.timeout_ms / 1000, self._time_out
                    self._later(link.endpoint, extra_s, partial(respond, link, sent))

    def _start_unary(self, ask: UnaryCall) -> None:
        assert ask.timeout is not None
        self.sent.append((ask.endpoint, ask.method.path))
        if ask.endpoint not in self.partitioned:
            self._later(ask.endpoint, self.log_s, lambda: self.engine.returned(ask.key, ask.method.answer(), self.time))
        late = Failure(endpoint=ask.endpoint, code="DEADLINE_EXCEEDED")
        self._events.append((self.time + ask.timeout, lambda: self.engine.returned(ask.key, late, self.time)))

    def _later(self, node: str, extra_s: float, event: Callable[..., None]) -> None:
        self._events.append((self.time + max(0.001, self.response_s[node]) + extra_s, event))

    def _return(self, ask: UnaryCall) -> None:
        refused = Failure(endpoint=ask.endpoint, code="UNAVAILABLE", sent=False)
        is_down = self.response_s[ask.endpoint] == DOWN
        self.engine.returned(ask.key, refused if is_down else self._status(ask.endpoint), self.time)

    def _time_out(self, link: Link, sent: pb.Operation) -> None:
        reason = OUTCOME_UNKNOWN if self.leader else NO_LEADER
        error = pb.Error(code=grpc.StatusCode.UNAVAILABLE.value[0], reason=reason)
        self.engine.received(link, pb.StreamResponse(results=[pb.Result(id=sent.id, error=error)]), self.time)

    def _respond(self, link: Link, sent: pb.Operation) -> None:
        answers: dict[Any, Any] = {
            "status": self._status(link.endpoint),
            "is_locked": pb.IsLockedResponse(),
            "check_token": pb.CheckTokenResponse(is_current=True),
            "lock": QUEUED,
            "renew": pb.RenewResponse(outcome=pb.RENEWED, lease_remaining_ms=sent.renew.ttl_ms),
        }
        what = str(sent.WhichOneof("what"))
        result = pb.Result(**{"id": sent.id, what: answers[what]})
        is_slow = link.endpoint == self.slow_node
        response = pb.StreamResponse(results=[result], leader_address=self._leader_at(link.endpoint), slow_disk=is_slow)
        self.engine.received(link, response, self.time)

    def _leader_at(self, node: str) -> str:
        return "" if node in self.leaderless else self.leader

    def _status(self, node: str) -> pb.StatusResponse:
        leader = self._leader_at(node)
        members = [
            pb.Member(
                node_id=number,
                address=address,
                part=pb.LEARNS if address == LEARNER else pb.VOTES,
                connected=self.response_s[address] != DOWN,
                slow_disk=address == self.slow_node,
            )
            for number, address in enumerate(NODES, start=1)
        ]
        return pb.StatusResponse(
            node_id=NODES.index(node) + 1,
            leader_id=NODES.index(leader) + 1 if leader else 0,
            leader_address=leader,
            stalled=node in self.stalled,
            term=self.term,
            machine_version=OLDEST_VERSION,
            cluster_id="c" * 16,
            slow_disk="ten times" if node == self.slow_node else "",
            peers=[
                pb.Peer(node_id=number, address=address, connected=True, round_trip_us=int(1e6 * self.round_trip_s))
                for number, address in enumerate(NODES, start=1)
            ],
            members=[*members, pb.Member(node_id=9, address="waiting:1", part=pb.WAITS, connected=True)],
        )
