"""Workloads in which clients take turns. The blocking, asyncio and HTTP clients all queue for the same lock."""

import asyncio
import itertools
import os
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

from lockd_client import AsyncSession, LockdClient, Session
from tests.suites.faults.workloads.host import UNLUCKY, ClientHost, recorded
from tests.support import retry, workloads
from tests.support.checker import QUEUES
from tests.support.eventually import sleep_in_real_time
from tests.support.load import Caller, Workload
from tests.support.tally import Tally

TURNS = f"{QUEUES}turns"
PAGE = f"{QUEUES}page"
SETS = ("ab", "bc", "cda", "abcd")
"""The sets of locks that are requested. They overlap, so that a set that is free queues behind one that is blocked."""

RACERS = 3


@asynccontextmanager
async def steady(host: ClientHost) -> AsyncIterator[Workload]:
    """Many tasks take, renew and release locks at the chosen rate, and each host keeps one lock throughout."""
    async with workloads.steady(host.index) as workload:
        yield replace(workload, interval_s=workloads.steady_interval_s(host.rate))


@asynccontextmanager
async def blocking(host: ClientHost) -> AsyncIterator[Workload]:
    """Blocking threads queue for one lock. Some share a session, and some do not wait for their release."""

    def take_turn(session: Session | None, tally: Tally) -> None:
        if session:
            lock = client.lock(TURNS, owner=host.owner("blocking"), session=session)
        else:
            lock = client.lock(TURNS, host.ttl, owner=host.owner("blocking"), wait_for_release=host.index == 0)
        host.take_turn(tally, lock, lambda: [TURNS])

    with host.client() as client:
        callers: dict[str, Caller] = {"blocking": partial(take_turn, None)}
        if host.index == 0:
            session = client.open_session(host.ttl)
            callers |= {f"blocking in a session {number}": partial(take_turn, session) for number in range(2)}
        yield Workload(callers)


@asynccontextmanager
async def tasks(host: ClientHost) -> AsyncIterator[Workload]:
    """asyncio tasks queue for one lock. Some share a session, and some do not wait for their release."""

    async def take_turn(session: AsyncSession | None, tally: Tally) -> None:
        if session:
            lock = client.lock(TURNS, owner=host.owner("asyncio"), session=session)
        else:
            lock = client.lock(TURNS, host.ttl, owner=host.owner("asyncio"), wait_for_release=host.index == 1)
        asked = time.monotonic()
        async with lock:
            with recorded(tally, [TURNS], lock.token, asked, lambda: lock.owned):
                await asyncio.to_thread(sleep_in_real_time, host.work_s)

    async with host.async_client() as client:
        callers: dict[str, Caller] = {"asyncio": partial(take_turn, None)}
        if host.index == 1:
            session = await client.open_session(host.ttl)
            callers |= {f"asyncio in a session {number}": partial(take_turn, session) for number in range(2)}
        yield Workload(callers)


@asynccontextmanager
async def http(host: ClientHost) -> AsyncIterator[Workload]:
    """The single-file client queues for one lock over HTTP."""
    client = host.http_client()

    def take_turn(tally: Tally) -> None:
        asked = time.monotonic()
        with (
            client.acquire(TURNS, ttl=host.ttl, owner=host.owner("http")) as hold,
            recorded(tally, [TURNS], hold.token, asked, lambda: hold.held),
        ):
            sleep_in_real_time(host.work_s)

    yield Workload({"http": take_turn})


@asynccontextmanager
async def waiters(host: ClientHost) -> AsyncIterator[Workload]:
    """Writers queue among readers, and overlapping sets of locks among single locks. None may starve."""

    def take_turn(names: Sequence[str], shared: bool, tally: Tally) -> None:
        lock = client.lock_all([(name, shared) for name in names], host.ttl, owner=host.owner("waiter"))
        host.take_turn(tally, lock, lambda: names, shared=shared)

    callers: dict[str, Caller] = {f"reader {number}": partial(take_turn, [PAGE], True) for number in range(2)}
    callers["writer"] = partial(take_turn, [PAGE], False)
    if host.index != UNLUCKY:
        for letters in ("abcd", SETS)[host.index]:
            callers[f"set {letters}"] = partial(take_turn, [f"{QUEUES}{letter}" for letter in letters], False)
    with host.client() as client:
        yield Workload(callers)


@asynccontextmanager
async def releases(host: ClientHost) -> AsyncIterator[Workload]:
    """A client releases a lock without waiting, and must find it free when it tries again at once."""
    name = f"released/{host.index}"

    def take(tally: Tally) -> None:
        lock, asked = client.lock(name, host.ttl), time.monotonic()
        assert lock.acquire(blocking=False), f"{name} was still held after its release"
        with recorded(tally, [name], lock.token, asked, lambda: lock.owned):
            pass
        lock.release(wait=False)

    def take_twice(tally: Tally) -> None:
        take(tally)
        take(tally)
        assert not client.is_locked(name), f"{name} was still held after its release"

    with host.client() as client:
        yield Workload({"release": take_twice}, interval_s=2 * host.work_s)


@asynccontextmanager
async def races(host: ClientHost) -> AsyncIterator[Workload]:
    """Clients race for a free lock, which exactly one must win. It has no TTL, and every tenth is never released."""

    def race(numbers: Iterator[int], tally: Tally) -> None:
        number = next(numbers)
        is_kept = number % 10 == 0
        name = f"race/{host.index}/{number if is_kept else 'prize'}"
        tallies = [Tally() for _ in clients]
        holds = list(threads.map(retry.try_lock, clients, tallies, itertools.repeat(name)))
        for each in tallies:
            tally.add(each)
        winners = [(client, hold) for client, hold in zip(clients, holds, strict=True) if hold]
        assert len(winners) == 1, f"{name} had {len(winners)} winners"
        client, hold = winners[0]
        assert is_kept or retry.unlock(client, tally, hold), f"{hold} was lost before it was released"

    endpoints = os.environ["LOCKD_ENDPOINTS"].split(",")
    with ExitStack() as stack, ThreadPoolExecutor(RACERS) as threads:
        orders = [endpoints[first:] + endpoints[:first] for first in range(RACERS)]
        clients = [stack.enter_context(LockdClient(endpoints=order)) for order in orders]
        yield Workload({"race": partial(race, itertools.count(1))}, interval_s=host.work_s)
