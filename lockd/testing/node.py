"""Runs the daemon's Node in a background thread, with an in-memory store and the manual clock."""

import asyncio
import resource
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from lockd.config import Compaction, Config, Limits, NodeAddress, RedisSettings, Timing
from lockd.daemon.node import Node
from lockd.persistence.memory import MemorySnapshots, MemoryStore
from lockd.testing.manual_clock import ManualClock, ManualClockLoop
from lockd.testing.proxy import HOST, TcpProxy
from lockd_client._runtime.finalizers import mark_essential_thread
from lockd_client.clock import unix_time

TICK_S = 0.1
"""The interval, in real seconds, at which clients are released from their reconnect backoff."""

FOREVER_MS = 10**12
"""The test node's maximum election timeout. That timeout limits how far the cluster clock can jump, so it is huge."""

CONNECTIONS_MAX = 1000

RENEWAL_MARGIN_MS = 100
"""The clock stops this long before the node's own lease ends, so that a rounded timestamp cannot expire the lease."""

AGE_S = 1.0
"""The cluster clock has run for this many seconds when a test begins, so that "a moment ago" is never negative."""


@dataclass(frozen=True, slots=True)
class IdleState:
    """Describes an idle node: `next` is the time of its next deadline, and `revision` is that of its last event."""

    next: float
    revision: int


class NodeThread:
    """Runs the test node on its own event loop, and lets other threads run code on that loop."""

    def __init__(
        self, clock: ManualClock, timeout_s: float, on_tick: Callable[[], None], redis: RedisSettings | None
    ) -> None:
        """Prepares the node's thread and event loop without starting them.

        `timeout_s` is the real-time limit on each operation. `on_tick` is called on the node's loop every TICK_S.
        The node serves Redis clients unless `redis` is None.
        """
        self._redis = redis
        self._clock, self._timeout_s, self._on_tick = clock, timeout_s, on_tick
        self._loop = ManualClockLoop(clock)
        self._ready: Future[None] = Future()
        self._proxies: list[TcpProxy] = []
        self._node: Node
        self._clock_ms, self._read_at = 0, clock.now
        """The readings of the cluster clock and of the manual clock when this class last committed an entry."""
        self._thread = threading.Thread(target=self._run, name="lockd-testing", daemon=True)

    def start(self) -> None:
        """Starts the thread and waits until the node serves. If the node fails to start, its error is raised here."""
        self._thread.start()
        self._ready.result(self._timeout_s)

    @property
    def is_running(self) -> bool:
        return self._thread.is_alive()

    def stop(self) -> None:
        if self.is_running:
            self._loop.call_soon_threadsafe(self._node.stop)
            self._thread.join(self._timeout_s)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the node's loop and returns its result.

        Raises RuntimeError if the node is not running.
        """
        if not self.is_running:
            work.close()
            raise RuntimeError("the node is not running: it was closed, or it has failed")
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop).result(self._timeout_s)
        except CancelledError as error:
            raise RuntimeError("the node failed during this call") from error

    def call(self, work: Callable[[], None]) -> None:
        """Calls a function on the node's loop, and waits for it to return."""

        async def done() -> None:
            work()

        self.run(done())

    # ---- on the loop

    @property
    def endpoint(self) -> str:
        """The node's own `host:port`, which bypasses the proxies and cannot be partitioned."""
        return f"{HOST}:{self._node.port}"

    @property
    def redis_port(self) -> int:
        """The port for Redis clients, or 0 if it is not open."""
        return self._node.redis_port

    @property
    def main_proxy(self) -> TcpProxy:
        return self._proxies[0]

    async def new_proxy(self) -> TcpProxy:
        proxy = TcpProxy(self._loop)
        await proxy.open()
        self._proxies.append(proxy)
        proxy.node_port = self._node.port
        return proxy

    async def settle(self) -> IdleState:
        """Processes every timer and expiry that is due at the current time."""
        while self._next() <= self._clock.now:
            self._loop.run_due()
            await self._wait_for_disconnects()
            await self._commit_entry()
        return IdleState(self._next(), self._node.replica.state.scalars.revision)

    async def expire(self, name: str) -> None:
        """Moves the lease deadlines of a lock's holders into the past, and lets them expire.

        Raises LookupError if the lock is free, and ValueError if it is held without a lease.
        """
        state = self._node.replica.state
        locks = [*state.trees_above(name), state.lock(name)]
        leases = {state.holds[token].lease for lock in locks for token in lock.holders}
        if not leases:
            raise LookupError(f"{name!r} is not held")
        if 0 in leases:
            raise ValueError(f"{name!r} is held without a lease (ttl=0), so it cannot expire")
        for lease in leases:
            state.put_lease(replace(state.leases[lease], deadline_ms=state.scalars.clock_ms - 1))
        await self._commit_entry()

    async def _commit_entry(self) -> None:
        """Commits a log entry, which brings the cluster clock up to date and expires as much as one entry may."""
        replica = self._node.replica
        await replica.calls.pass_barrier(None)
        self._clock_ms, self._read_at = replica.state.scalars.clock_ms, self._clock.now

    def _next(self) -> float:
        return min(self._loop.next_due(), self._next_deadline())

    def _next_deadline(self) -> float:
        """Returns the manual clock's time of the next deadline in the replicated state.

        Things expire a millisecond after their deadline. The node's own lease is also due early enough to be renewed.
        """
        state = self._node.replica.state
        deadline_ms = state.next_deadline_ms()
        if deadline_ms is None:
            return float("inf")
        if deadline_ms < self._clock_ms:
            return self._read_at
        over_ms = deadline_ms + 1
        if (renewal_ms := state.node_deadlines.first - RENEWAL_MARGIN_MS) > self._clock_ms:
            over_ms = min(over_ms, renewal_ms)
        return self._read_at + max(over_ms - self._clock_ms, 1) / 1000

    async def _wait_for_disconnects(self) -> None:
        """Waits until gRPC has told the node about the connections that the proxies dropped."""
        for proxy in self._proxies:
            while any(peer in proxy.timed_out for peer in self._peers()):  # noqa: ASYNC110  # there is no event for it
                await asyncio.sleep(0.001)
            proxy.timed_out.clear()

    def _peers(self) -> Iterator[str]:
        """Yields the `host:port` of each client that has an open stream."""
        return (stream.caller.peer.rpartition("ipv4:")[2] for stream in self._node.services.streams._open)

    # ---- the thread

    def _run(self) -> None:
        mark_essential_thread()
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve())
        except BaseException as error:  # whatever ended it, start() raises it
            if self._ready.done():
                raise
            self._ready.set_exception(error)

    async def _serve(self) -> None:
        main = TcpProxy(self._loop)
        await main.open()
        self._proxies.append(main)
        with ThreadPoolExecutor(1, "lockd-testing-worker", mark_essential_thread) as worker:
            config = _config(main.port, self._redis)
            with _preserve_fd_limit():
                self._node = Node(
                    config,
                    MemoryStore(),
                    MemorySnapshots(),
                    worker,
                    lambda: config,
                    clock=self._clock,
                    options=(),
                    wall=unix_time,
                )
            running = self._loop.create_task(self._node.run())
            try:
                await self._become_leader(running)
                self._clock.move(self._clock.now + AGE_S)
                await self._commit_entry()
                main.node_port = self._node.port
                self._ready.set_result(None)
                while not running.done():
                    self._on_tick()
                    await asyncio.wait([running], timeout=TICK_S)
                await running
            finally:
                for proxy in self._proxies:
                    await proxy.close()

    async def _become_leader(self, running: asyncio.Task[None]) -> None:
        """Advances the clock in small steps until the node has elected itself."""
        while not (self._node.port and self._node.replica.reaches_leader):
            if running.done():
                running.result()
            await asyncio.sleep(0.001)  # The node's internal pauses run in real time.
            self._clock.move(self._clock.now + 0.001)


def _config(port: int, redis: RedisSettings | None) -> Config:
    """Returns the test node's configuration. `port` is the port that it advertises to clients."""
    me = NodeAddress(id=1, host=HOST, port=port, http_port=0, peer_port=0)
    return Config(
        me=me,
        nodes=(me,),
        listen_host=HOST,
        listen_port=0,
        data_dir=None,
        persistence="memory",
        insecure=False,
        timing=Timing(election_timeout_max_ms=FOREVER_MS, renewal_delay_max_ms=0),  # no time passes during a call
        compaction=Compaction(),
        limits=Limits(connections_max=CONNECTIONS_MAX),
        redis_listen=(HOST, 0) if redis else None,
        redis=redis or RedisSettings(),
    )


@contextmanager
def _preserve_fd_limit() -> Iterator[None]:
    """Restores the limit on open files, which a node raises, because the process belongs to the test."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)
