"""Scenarios in which a request is retried through another node while the first node still has its call or its reply.

The calls are unary and their request IDs are chosen here, so that the client library takes no step of its own.
"""

import contextlib
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from lockd_client.proto import lockd_pb2 as pb
from tests.integration.raw import CALL_S, Raw, reason_of
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.proxy import Proxy

TTL_MS = 20_000
HAS_PASSED_MS = 2_000
"""This much of a lease passes before its request is retried, so that the remaining time is less than the TTL."""

WITHDRAWN_BY_MS = 4_000
"""By this time a node has withdrawn a call whose connection broke. It does so after 2 s."""

REPEATS = 3


@dataclass
class Nodes:
    """The stubs of three nodes: `here` gets the first attempt, `there` the second, and `observer` observes."""

    here: Raw
    there: Raw
    observer: Raw

    @property
    def all(self) -> tuple[Raw, ...]:
        return self.here, self.there, self.observer

    def waiters(self, name: str) -> int:
        return int(self.observer.get(pb.GetRequest(name=name), timeout=CALL_S).waiters_count)

    def token(self, name: str) -> int:
        """Returns the fencing token of the lock's holder, or 0 if the lock is free."""
        holders = self.observer.get(pb.GetRequest(name=name), timeout=CALL_S).holders
        return int(holders[0].token) if holders else 0

    def lease_remaining_ms(self, name: str) -> int:
        (holder,) = self.observer.get(pb.GetRequest(name=name), timeout=CALL_S).holders
        return int(holder.lease_remaining_ms)

    def block(self, name: str) -> int:
        """Takes the lock so that others have to wait, and returns its fencing token."""
        answer = self.observer.lock(
            pb.LockRequest(name=name, ttl_ms=TTL_MS, request=self.observer.request()), timeout=CALL_S
        )
        assert answer.acquired
        return int(answer.token)

    def unblock(self, token: int) -> None:
        assert self.observer.unlock(pb.UnlockRequest(token=token), timeout=CALL_S).released

    def wait_on_the_clock(self, ms: int) -> None:
        """Waits until the cluster's clock has advanced by `ms`."""
        asked = pb.GetRequest(name="the clock")  # Each Get is a log entry, which advances the clock.
        goal = self.observer.get(asked, timeout=CALL_S).clock_ms + ms
        eventually(lambda: self.observer.get(asked, timeout=CALL_S).clock_ms >= goal)


@contextlib.contextmanager
def stubs(cluster: Cluster) -> Iterator[Nodes]:
    """Yields stubs of the cluster's nodes, with the leader as the observer."""
    leader = cluster.wait_for_leader()
    here, there = cluster.others(leader)
    with contextlib.ExitStack() as stack:
        yield Nodes(*(stack.enter_context(Raw(cluster.nodes[id].endpoint)) for id in (here, there, leader)))


def waiting(name: str, request: pb.RequestId, attempt: int) -> pb.LockRequest:
    return pb.LockRequest(name=name, ttl_ms=TTL_MS, wait_ms=-1, request=request, attempt=attempt)


def reason(call: Any) -> str:
    """Returns the reason, or else the status code, with which a call failed."""
    error = call.exception(timeout=CALL_S)
    assert error is not None, call.result()
    return reason_of(error) or error.code().name


# ---- the scenarios


def a_lost_answer_is_asked_for_again(folder: Path) -> str:
    """A request that is retried on other nodes after a lost reply takes effect once, and reports the time left."""
    with running(folder) as cluster, stubs(cluster) as nodes:
        with Proxy(nodes.here.port) as proxy, Raw(proxy.endpoint) as client:
            asked = pb.LockRequest(name="once", ttl_ms=TTL_MS, request=client.request(), attempt=1)
            proxy.drop_replies()
            call = client.lock.future(asked)
            eventually(lambda: nodes.token("once") > 0)
            token = nodes.token("once")
            proxy.refuse()
            assert reason(call) == grpc.StatusCode.UNAVAILABLE.name, "the client does not know"
        eventually(lambda: nodes.lease_remaining_ms("once") <= TTL_MS - HAS_PASSED_MS)
        left = [nodes.lease_remaining_ms("once")]
        for attempt, node in enumerate((nodes.there, nodes.observer, nodes.here), start=2):
            asked.attempt = attempt
            answer = node.lock(asked, timeout=CALL_S)
            assert (answer.outcome, answer.token) == (pb.GRANTED, token)
            left.append(answer.lease_remaining_ms)
        assert sorted(left, reverse=True) == left, f"what is left never grows: {left}"
        assert nodes.block("another") == token + 1, "one token was given out for all attempts"
        nodes.wait_on_the_clock(WITHDRAWN_BY_MS)
        assert nodes.token("once") == token, "the node whose answer was lost took nothing back"
        nodes.unblock(token)
        asked.attempt += 1
        assert nodes.there.lock(asked, timeout=CALL_S).outcome == pb.LOST
        return (
            f"4 attempts through 3 nodes, one grant; of {TTL_MS} ms the second attempt was told {left[1]}, the last "
            f"{left[-1]}; LOST once it was unlocked"
        )


def a_withdrawn_call_frees_nothing_of_another(folder: Path) -> str:
    """A wait that breaks or is cancelled on one node does not release what its retry was granted through another."""
    with running(folder) as cluster, stubs(cluster) as nodes, ThreadPoolExecutor(8) as pool:
        kinds = (broke_off_and_came_back, came_back_and_broke_off, granted_unheard_and_came_back)
        turns = [(kind, f"{kind.__name__}/{turn}") for kind in kinds for turn in range(REPEATS)]
        held = dict(pool.map(lambda turn: (turn[1], turn[0](nodes, turn[1])), turns))
        gone = [pool.submit(broke_off_for_good, nodes, f"for-good/{turn}") for turn in range(REPEATS)]
        steps = list(itertools.permutations(("unblock", "cancel", "again")))
        races = [(order, f"{'-'.join(order)}/{turn}") for order in steps for turn in range(REPEATS)]
        raced = dict(pool.map(lambda race: (race[1], cancelled_and_came_back(nodes, race[1], race[0])), races))
        won = {name: token for name, token in raced.items() if token}
        for each in gone:
            each.result()
        nodes.wait_on_the_clock(WITHDRAWN_BY_MS)
        for name, token in {**held, **won}.items():
            for node in nodes.all:
                assert node.check_token(pb.CheckTokenRequest(name=name, token=token), timeout=CALL_S).is_current, name
        for name in raced.keys() - won.keys():
            assert nodes.token(name) == 0, f"{name}: nobody was told of this grant"
        return (
            f"{len(held)} grants through another node after the first call broke off, and {len(won)} of {len(raced)} "
            f"that raced with a cancelled call, {len(raced) - len(won)} being answered WITHDRAWN: all held "
            f"{WITHDRAWN_BY_MS} ms later; {len(gone)} that nobody came back for were withdrawn"
        )


def broke_off_and_came_back(nodes: Nodes, name: str) -> int:
    """Breaks a waiting call and retries it elsewhere. It must keep its position in the queue. Returns the token."""
    blocking = nodes.block(name)
    with Proxy(nodes.here.port) as proxy, Raw(proxy.endpoint) as client:
        request = client.request()
        first = client.lock.future(waiting(name, request, 1))
        eventually(lambda: nodes.waiters(name) == 1)
        rival = nodes.observer.lock.future(waiting(name, nodes.observer.request(), 1))
        eventually(lambda: nodes.waiters(name) == 2)
        proxy.refuse()
        assert reason(first) == grpc.StatusCode.UNAVAILABLE.name
        again = nodes.there.lock.future(waiting(name, request, 2))
        nodes.there.get(pb.GetRequest(name=name), timeout=CALL_S)  # It follows the retry on the same connection.
    nodes.unblock(blocking)
    answer = again.result(timeout=CALL_S)
    assert answer.acquired
    assert not rival.done(), f"{name}: the place was lost"
    rival.cancel()
    eventually(lambda: nodes.waiters(name) == 0)
    return int(answer.token)


def came_back_and_broke_off(nodes: Nodes, name: str) -> int:
    """Retries a waiting call elsewhere, which supersedes it, and then breaks its connection. Returns the token."""
    blocking = nodes.block(name)
    with Proxy(nodes.here.port) as proxy, Raw(proxy.endpoint) as client:
        request = client.request()
        first = client.lock.future(waiting(name, request, 1))
        eventually(lambda: nodes.waiters(name) == 1)
        again = nodes.there.lock.future(waiting(name, request, 2))
        assert reason(first) == "SUPERSEDED"
        proxy.refuse()
    nodes.unblock(blocking)
    answer = again.result(timeout=CALL_S)
    assert answer.acquired
    return int(answer.token)


def granted_unheard_and_came_back(nodes: Nodes, name: str) -> int:
    """Drops the reply that grants a waiting call, and retries the call elsewhere. Returns the token."""
    blocking = nodes.block(name)
    with Proxy(nodes.here.port) as proxy, Raw(proxy.endpoint) as client:
        request = client.request()
        first = client.lock.future(waiting(name, request, 1))
        eventually(lambda: nodes.waiters(name) == 1)
        proxy.drop_replies()
        nodes.unblock(blocking)
        eventually(lambda: nodes.token(name) > blocking)
        granted = nodes.token(name)
        proxy.refuse()
        assert reason(first) == grpc.StatusCode.UNAVAILABLE.name
    answer = nodes.there.lock(waiting(name, request, 2), timeout=CALL_S)
    assert (answer.acquired, answer.token) == (True, granted)
    return int(answer.token)


def broke_off_for_good(nodes: Nodes, name: str) -> None:
    """Breaks a waiting call without retrying in time. The waiter must leave, and a late retry must be refused."""
    blocking = nodes.block(name)
    with Proxy(nodes.here.port) as proxy, Raw(proxy.endpoint) as client:
        request = client.request()
        first = client.lock.future(waiting(name, request, 1))
        eventually(lambda: nodes.waiters(name) == 1)
        began = time.monotonic()
        proxy.refuse()
        assert reason(first) == grpc.StatusCode.UNAVAILABLE.name
        eventually(lambda: nodes.waiters(name) == 0)
        assert time.monotonic() - began > 1.0, "a client had no time to come back"
    assert reason(nodes.there.lock.future(waiting(name, request, 2))) == "WITHDRAWN"
    nodes.unblock(blocking)


def cancelled_and_came_back(nodes: Nodes, name: str, order: tuple[str, ...]) -> int:
    """Races a release, the cancellation of a waiting call and its retry, in the given order.

    Returns the token that the retry was granted, or 0 if the request had been withdrawn.
    """
    blocking = nodes.block(name)
    request = nodes.here.request()
    first = nodes.here.lock.future(waiting(name, request, 1))
    eventually(lambda: nodes.waiters(name) == 1)
    again: Any = None
    for step in order:
        match step:
            case "unblock":
                freed = nodes.observer.unlock.future(pb.UnlockRequest(token=blocking))
            case "cancel":
                first.cancel()
            case _:
                again = nodes.there.lock.future(waiting(name, request, 2))
    assert freed.result(timeout=CALL_S).released
    error = again.exception(timeout=CALL_S)
    if error is not None:
        assert reason_of(error) == "WITHDRAWN", error
        return 0
    answer = again.result()
    assert answer.acquired or answer.outcome == pb.LOST, answer
    return int(answer.token) if answer.acquired else 0
