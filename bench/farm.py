"""Runs thousands of idle clients of lockd or etcd, each with its own connection and one lock that it renews.

A process for each client would not fit on one machine, so each worker process runs many asyncio clients. They
share nothing but the event loop and the poller.
"""

import asyncio
import contextlib
import gc
import math
import multiprocessing
import resource
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection

import psutil
import uvloop

from bench.etcd import EtcdClient
from lockd_client import AsyncLockdClient, State

AWAITED = "farm/awaited"
CLIENTS_PER_WORKER = 2000
START_WITHIN_S = 60.0
"""The time limit for one client to connect and take its lock."""

type Condition = Callable[[], str]
"""A function that returns "held", "lost", or "suspended" if the lock is held but its renewal was once overdue."""


async def lockd_holder(endpoints: Sequence[str], number: int, ttl_s: int) -> Condition:
    """Starts a client with default settings. All clients list the endpoints in the same order, as real ones do."""
    lock = AsyncLockdClient(endpoints=endpoints, timeout=START_WITHIN_S).lock(f"farm/{number}", ttl=ttl_s)
    states: list[State] = []
    lock.on_state(states.append)
    await lock.acquire()
    return lambda: "lost" if not lock.owned else "suspended" if states else "held"


async def lockd_waiter(endpoints: Sequence[str], _number: int, ttl_s: int) -> Condition:
    """Starts a client that waits for the lock AWAITED. Its condition is "lost" once the wait has ended."""
    client = AsyncLockdClient(endpoints=endpoints, timeout=START_WITHIN_S)
    waiting = asyncio.create_task(client.lock(AWAITED, ttl=ttl_s).acquire())
    await client.is_locked(AWAITED)
    return lambda: "lost" if waiting.done() else "held"


async def etcd_holder(endpoints: Sequence[str], number: int, ttl_s: int) -> Condition:
    """Starts a client that renews its lease on a stream after a third of the TTL, as etcd's own client does."""
    client = EtcdClient(endpoints[number % len(endpoints)])
    await client.open(ttl_s)
    await client.acquire(f"farm/{number}")
    renewing = asyncio.create_task(client.keep_alive(ttl_s / 3))
    return lambda: "lost" if renewing.done() else "held"


@dataclass(frozen=True)
class Plan:
    """Describes a farm. Its clients start at even intervals within `start_s` seconds.

    They are spread over `processes` workers, or by default over as few as can take them.
    """

    holder: Callable[[Sequence[str], int, int], Awaitable[Condition]]
    endpoints: Sequence[str]
    clients: int
    ttl_s: int
    start_s: float
    processes: int | None = None


class Farm:
    """Gives access to the worker processes of a running farm."""

    def __init__(self, pids: Sequence[int], pipes: Sequence[Connection]) -> None:
        self.pids, self._pipes = pids, pipes

    def conditions(self) -> Counter[str]:
        """Counts the clients by the condition of their locks. The first call waits until all have started."""
        for pipe in self._pipes:
            pipe.send(None)
        return sum((pipe.recv() for pipe in self._pipes), Counter[str]())


@contextlib.contextmanager
def running_farm(plan: Plan) -> Iterator[Farm]:
    """Starts the clients, yields once they all hold their locks, and kills them at the end."""
    context = multiprocessing.get_context("spawn")
    count = plan.processes or math.ceil(plan.clients / CLIENTS_PER_WORKER)
    pids, pipes = [], []
    with contextlib.ExitStack() as stack:
        for first in range(count):
            ours, theirs = context.Pipe()
            worker = context.Process(target=_work, args=(plan, range(first, plan.clients, count), theirs))
            worker.start()
            stack.callback(worker.join)
            stack.callback(worker.kill)
            theirs.close()
            pids.append(worker.pid or 0)
            pipes.append(stack.enter_context(ours))
        farm = Farm(pids, pipes)
        farm.conditions()
        yield farm


@contextlib.contextmanager
def cpu_limit(pids: Sequence[int], cores: float) -> Iterator[None]:
    """Pauses processes whenever they have together used more than this share of a core, as a CPU quota does."""
    processes, done = [psutil.Process(pid) for pid in pids], threading.Event()

    def used() -> float:
        return sum(sum(process.cpu_times()[:2]) for process in processes)

    def enforce() -> None:
        allowed, checked = used(), time.monotonic()
        while not done.wait(0.01):
            now, spent = time.monotonic(), used()
            allowed, checked = min(allowed + cores * (now - checked), spent + 0.02), now
            for process in processes:
                (process.suspend if spent > allowed else process.resume)()

    thread = threading.Thread(target=enforce)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        for process in processes:
            process.resume()


def _work(plan: Plan, numbers: range, pipe: Connection) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    gc.disable()  # Collecting the objects of thousands of clients at once would stall them all.
    uvloop.run(_serve(plan, numbers, pipe))


async def _serve(plan: Plan, numbers: range, pipe: Connection) -> None:
    """Starts this worker's clients, and reports their conditions on request until the pipe is closed."""
    began, starting = time.monotonic(), []
    for number in numbers:
        await asyncio.sleep(began + plan.start_s * number / plan.clients - time.monotonic())
        starting.append(asyncio.ensure_future(plan.holder(plan.endpoints, number, plan.ttl_s)))
    conditions = await asyncio.gather(*starting)
    with contextlib.suppress(EOFError):
        while True:
            await asyncio.to_thread(pipe.recv)
            pipe.send(Counter(condition() for condition in conditions))
