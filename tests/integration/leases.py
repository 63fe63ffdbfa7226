"""Scenarios that check when leases expire, as each node reports it.

They report how late leases expire, but a stalled machine can exceed any limit. `tests/raft/test_lease_expiry.py` checks
that limit in simulated time.
"""

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc

from lockd_client import EventKind
from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2 as pb
from tests.integration.checks import milliseconds
from tests.integration.raw import CALL_S, Raw
from tests.support.cluster import running
from tests.support.eventually import eventually, sleep_in_real_time

TTL_MS = 3000
TTL_S = TTL_MS / 1000

LEASES = 12
"""The number of leases. Half have their own TTL and half are sessions, and they are renewed from 0 to RENEWALS
times.
"""

RENEWALS = 4
KILLS = 3
LEASES_AT_A_KILL = 4
POLL_S = 0.002


class ExpiryWatch:
    """Watches one node for expired holds. `expired_at` has the time at which each was reported, by fencing token."""

    def __init__(self, endpoint: str) -> None:
        self.expired_at: dict[int, float] = {}
        self._raw = Raw(endpoint)
        revision = self._raw.status(pb.StatusRequest(), timeout=CALL_S).revision
        self._call: Any = self._raw.channel.unary_stream(
            methods.WATCH.path,
            request_serializer=methods.WATCH.request.SerializeToString,
            response_deserializer=methods.WATCH.answer.FromString,
        )(pb.WatchRequest(from_revision=revision + 1))
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def _listen(self) -> None:
        try:
            for response in self._call:
                now = time.monotonic()
                for event in response.events:
                    if pb.EventKind.Name(event.kind) == f"EVENT_{EventKind.EXPIRED}":
                        self.expired_at.setdefault(event.token, now)
        except grpc.RpcError:
            pass  # The scenario or the node has ended. expiry_delays() notices any missing event.

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._raw.channel.close()
        self._thread.join()


@dataclass
class Held:
    """A held lock, with the times at which its last renewal (or its request) was sent and answered."""

    token: int
    sent: float
    answered: float
    renew: Callable[[], object]

    def renew_once(self) -> None:
        sent = time.monotonic()
        answer: Any = self.renew()
        self.sent, self.answered = sent, time.monotonic()
        assert answer.lease_remaining_ms == TTL_MS, answer


def take(raw: Raw, name: str, *, in_session: bool) -> Held:
    sent = time.monotonic()
    if not in_session:
        answer = raw.lock(pb.LockRequest(name=name, ttl_ms=TTL_MS, request=raw.request()), timeout=CALL_S)
        assert answer.acquired
        renewal = pb.RenewRequest(token=answer.token, ttl_ms=TTL_MS)
        return Held(answer.token, sent, time.monotonic(), lambda: raw.renew(renewal, timeout=CALL_S))
    session = raw.open_session(pb.OpenSessionRequest(ttl_ms=TTL_MS, request=raw.request()), timeout=CALL_S)
    answered = time.monotonic()
    lock = pb.LockRequest(name=name, session_id=session.session_id, request=raw.request())
    answer = raw.lock(lock, timeout=CALL_S)
    assert answer.acquired
    alive = pb.KeepAliveRequest(session_id=session.session_id)
    return Held(answer.token, sent, answered, lambda: raw.keep_alive(alive, timeout=CALL_S))


def wait_until(moment: float) -> None:
    """Waits until `time.monotonic()` reaches this moment."""
    sleep_in_real_time(moment - time.monotonic())


def renew_at_a_third(held: Held, times: int) -> Held:
    """Renews a lease `times` times, each after a third of its TTL as a client does."""
    for _ in range(times):
        wait_until(held.sent + TTL_S / 3)
        held.renew_once()
    return held


def expiry_delays(held: list[Held], watches: list[ExpiryWatch]) -> tuple[list[float], list[float]]:
    """Waits until every watched node reports that the holds have expired, and asserts that none was early.

    Returns the delays from the sending of each last renewal, and from the deadline that its reply reported.
    """
    eventually(lambda: all(each.token in one.expired_at for each in held for one in watches))
    after_sending = [one.expired_at[each.token] - each.sent for each in held for one in watches]
    after_deadline = [one.expired_at[each.token] - each.answered - TTL_S for each in held for one in watches]
    assert min(after_sending) >= TTL_S, f"one ended {min(after_sending)} s after its renewal was sent"
    return after_sending, after_deadline


# ---- the scenarios


def leases_end_in_time(folder: Path) -> str:
    """A lease of 3 s that is no longer renewed expires on every node, and never before its 3 s are over."""
    with running(folder) as cluster, contextlib.ExitStack() as stack:
        watches = [stack.enter_context(ExpiryWatch(cluster.nodes[id].endpoint)) for id in cluster.nodes]
        nodes = [stack.enter_context(Raw(cluster.nodes[id].endpoint)) for id in cluster.nodes]

        def live(index: int) -> Held:
            held = take(nodes[index % len(nodes)], f"lease/{index}", in_session=index % 2 == 1)
            return renew_at_a_third(held, index // 2 % (RENEWALS + 1))

        with ThreadPoolExecutor(LEASES) as pool:
            held = list(pool.map(live, range(LEASES)))
        after_sending, after_deadline = expiry_delays(held, watches)
        return f"{len(held)} leases of {TTL_S:.0f} s on {len(watches)} nodes: {describe(after_sending, after_deadline)}"


def leases_outlive_their_leader(folder: Path) -> str:
    """If the leader is killed, leases still expire on every node, and never early."""
    sendings: list[float] = []
    deadlines: list[float] = []
    elections: list[float] = []
    with running(folder) as cluster:
        for number in range(KILLS):
            leader = cluster.wait_until_healthy()
            others = cluster.others(leader)
            with contextlib.ExitStack() as stack:
                watches = [stack.enter_context(ExpiryWatch(cluster.nodes[id].endpoint)) for id in others]
                raw = stack.enter_context(Raw(cluster.nodes[others[number % 2]].endpoint))
                held = [
                    take(raw, f"kill/{number}/{index}", in_session=index % 2 == 1) for index in range(LEASES_AT_A_KILL)
                ]
                for each in held:
                    each.renew_once()
                kill_at = held[-1].sent + TTL_S * (number + 1) / (KILLS + 1)
                wait_until(kill_at)
                began = time.monotonic()
                cluster.kill(leader)
                cluster.wait_for_leader(*others, every_s=POLL_S)
                elections.append(time.monotonic() - began)
                sent, late = expiry_delays(held, watches)
            cluster.start(leader)
            sendings += sent
            deadlines += late
        cluster.wait_until_healthy()
        with cluster.client() as client:
            assert list(client.list()) == []
        return (
            f"{KILLS} kills, {LEASES_AT_A_KILL} leases each: {describe(sendings, deadlines)}; "
            f"without a leader for at most {milliseconds(max(elections))}"
        )


def describe(after_sending: list[float], after_deadline: list[float]) -> str:
    return (
        f"ended {min(after_sending):.3f} to {max(after_sending):.3f} s after the last renewal was sent, at most "
        f"{milliseconds(max(after_deadline))} after the deadline in its answer"
    )
