"""Breaks the locks of real libraries and applications, while their connections move from node to node.

They reach the cluster through a proxy, as behind HAProxy. Between any two of their steps, it closes their connections
and turns to the next node. So no node sees two consecutive commands of a holder.
"""

import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any, Self

import redis

from lockd_client import LockdClient
from tests.suites.redis_clients.applications import LOCK_DATABASE, Application, wait_for
from tests.suites.redis_clients.libraries import PREFIX, Library
from tests.suites.redis_clients.nodes import HOST, RedisCluster
from tests.support.eventually import eventually
from tests.support.proxy import Proxy

LONG_TTL_MS = 600_000
SHORT_TTL_MS = 12_000
"""This is longer than the ten seconds that a break waits in any case."""
POLL_S = 0.2


class Balancer(Proxy):
    """Forwards to one node at a time."""

    def __init__(self, cluster: RedisCluster) -> None:
        self._ports = itertools.cycle(cluster.redis_ports.values())
        super().__init__(next(self._ports))

    def move(self, *, disconnects: bool = True) -> None:
        self.redirect(next(self._ports))
        if disconnects:
            self.refuse()
            self.resume()


class Worker:
    """Has one lock object of a library, and makes each call on the next node."""

    def __init__(self, library: Library, cluster: RedisCluster, name: str, ttl_ms: int | None) -> None:
        self._library = library
        with ExitStack() as stack:
            self._balancer = stack.enter_context(Balancer(cluster))
            self._driver = stack.enter_context(library.start(self._balancer.port))
            self._driver.call("new", client=0, names=[name], ttl=ttl_ms, db=0)
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def call(self, do: str, **arguments: object) -> Any:
        self._balancer.move()
        if self._library.variant in ("predis", "asyncio"):  # These reconnect only after a call has failed.
            self._driver.call("owned", client=0)
        answer = self._driver.call(do, client=0, **arguments)
        assert "connect" not in str(answer).lower(), f"{do} did not reach a node: {answer}"
        return answer

    def succeeds(self, do: str, **arguments: object) -> bool:
        return self.call(do, **arguments) is True

    @property
    def connections(self) -> int:
        return self._balancer.connections


@contextmanager
def being_broken(client: LockdClient, name: str) -> Iterator[None]:
    """Begins a break that waits for the holder. After the block, it ends the hold as `lockd break --now` does."""
    with ThreadPoolExecutor(1) as pool:
        (hold,) = client.holders(name)
        breaking = pool.submit(client.break_hold, hold.token, reason="a test")
        try:
            eventually(lambda: all(holder.stopping for holder in client.holders(name)))
            yield
        finally:
            client.break_hold(hold.token, reason="the test is over", stop_within=0)
        assert breaking.result()


def release_ends_only_a_lock_without_a_ttl(cluster: RedisCluster, library: Library, name: str) -> None:
    """Lets a holder release its broken lock, with and without a refused extension before that."""
    name = PREFIX + name
    ttls = [LONG_TTL_MS] if library.needs_ttl else [LONG_TTL_MS, None]
    for ttl_ms, extends in itertools.product(ttls, [False, True] if "extend" in library.calls else [False]):
        with (
            cluster.client() as client,
            Worker(library, cluster, name, ttl_ms) as holder,
            Worker(library, cluster, name, ttl_ms) as rival,
        ):
            assert holder.succeeds("acquire")
            with being_broken(client, name):
                if "owned" in library.calls:
                    assert holder.call("owned") is (ttl_ms is None)
                if extends:
                    assert not holder.succeeds("extend", ttl=LONG_TTL_MS), "a broken lock was extended"
                assert not rival.succeeds("acquire"), "the lock passed on before its release"
                holder.call("release")
                assert client.is_locked(name) is (ttl_ms is not None), f"the wrong result of a release; TTL {ttl_ms}"
            eventually(lambda: rival.succeeds("acquire"), every_s=POLL_S)  # A follower may still see the old hold.
            rival.call("release")
            assert not client.is_locked(name)
            assert holder.connections > 1, "the holder never changed nodes"


def lock_passes_on_when_its_ttl_ends(cluster: RedisCluster, library: Library, name: str) -> float:
    """Lets a rival poll for a broken lock, whose holder may work until its TTL ends. Returns the time that it took."""
    name = PREFIX + name
    with (
        cluster.client() as client,
        Worker(library, cluster, name, SHORT_TTL_MS) as holder,
        Worker(library, cluster, name, SHORT_TTL_MS) as rival,
    ):
        holder.call("release")  # The driver's start must not count as time under the lock.
        asked = time.monotonic()
        assert holder.succeeds("acquire")
        with being_broken(client, name):
            if "extend" in library.calls:
                assert not holder.succeeds("extend", ttl=LONG_TTL_MS), "a broken lock was extended"
            holder.call("release")
            eventually(lambda: rival.succeeds("acquire"), every_s=POLL_S)
            took_s = time.monotonic() - asked
        assert 1000 * took_s >= SHORT_TTL_MS, f"the rival got the lock after {took_s:.1f} s"
        rival.call("release")
    return took_s


def application_runs_alone(cluster: RedisCluster, application: Application, data_port: int) -> str:
    """Breaks an application's lock during its work, and returns what ended the lock."""
    with ExitStack() as stack:
        client, balancer = stack.enter_context(cluster.client()), stack.enter_context(Balancer(cluster))
        data = stack.enter_context(redis.Redis(HOST, data_port, socket_timeout=None))
        data.flushall()
        first, second = (stack.enter_context(application.start("client", data_port, balancer.port)) for _ in range(2))
        if application.has_worker:
            stack.enter_context(application.start("worker", data_port, balancer.port))
        if application.clears_locks:
            wait_for(data, "ready")

        def move() -> None:
            # Laravel does not survive a lost connection with Predis. Its processes then use a different node each.
            balancer.move(disconnects=not application.variant.startswith("predis/"))

        first.ask("submit")
        wait_for(data, "started")
        (hold,) = client.list(f"redis-db{LOCK_DATABASE}/")
        with being_broken(client, hold.name):
            move()
            assert second.call("submit") == "skipped"
            move()
            data.rpush("gate", 1)
            wait_for(data, "done")
            first.answer()
            if hold.ttl:
                move()
                assert second.call("submit") == "skipped"
            else:
                eventually(lambda: not client.is_locked(hold.name))
        assert not data.exists("started"), "the work began again under the broken lock"
        cluster.wait_until_caught_up()
        move()
        second.ask("submit")
        wait_for(data, "started")
        data.rpush("gate", 1)
        second.answer()
        eventually(lambda: not client.is_locked(hold.name))
    return "--now, after a release that kept it" if hold.ttl else "its release"
