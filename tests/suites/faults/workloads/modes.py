"""Workloads that use semaphores, tree locks, upgrades, asks and hand-overs."""

import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial

from lockd_client import LockdClient, LockLost, Slots
from tests.suites.faults.workloads.host import ClientHost, recorded
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.load import Caller, Workload
from tests.support.tally import Hold, Tally

SLOTS = 5
SMALL_REQUESTS = 3
"""Each host makes this many requests for one slot. Together they exceed the slots, so some request always waits."""

TREE, TARGET = "db/staging/", "db/staging/target"
HAND_OVERS = 5


@asynccontextmanager
async def semaphores(host: ClientHost) -> AsyncIterator[Workload]:
    """Clients take one or four slots of a semaphore, or a slot together with a name beneath a tree lock."""

    def slot_names(slots: tuple[int, ...], take: int) -> list[str]:
        assert len(set(slots) & set(range(SLOTS))) == take, f"asked for {take} slots, and got {slots}"
        return [f"slot {slot}" for slot in slots]

    def take_slots(take: int, tally: Tally) -> None:
        lock = client.semaphore("gpu", host.ttl, slots=SLOTS, take=take)
        host.take_turn(tally, lock, lambda: slot_names(lock.slots, take), turns=3)

    def take_set(tally: Tally) -> None:
        lock = client.lock_all([Slots("gpu", slots=SLOTS), TARGET], host.ttl)
        host.take_turn(tally, lock, lambda: [*slot_names(lock.slots, 1), TARGET])

    def read_tree(tally: Tally) -> None:
        host.take_turn(
            tally, client.lock(TREE, host.ttl, tree=True, shared=True), lambda: [TARGET], shared=True, turns=2
        )

    callers: dict[str, Caller] = {f"one slot {number}": partial(take_slots, 1) for number in range(SMALL_REQUESTS)}
    callers |= {"four slots": partial(take_slots, 4), "tree": read_tree} if host.index == 0 else {"slot set": take_set}
    with host.client() as client:
        yield Workload(callers)


@asynccontextmanager
async def conversions(host: ClientHost) -> AsyncIterator[Workload]:
    """One host upgrades a lock, gives one up when asked, and hands one over. The other competes for all three."""

    def upgrade(tally: Tally) -> None:
        with client.lock("index", host.ttl, shared=True) as lock:
            asked = time.monotonic()
            eventually(lock.upgrade, every_s=host.work_s)
            with recorded(tally, ["index"], lock.token, asked, lambda: lock.owned):
                sleep_in_real_time(host.work_s)
            lock.downgrade()

    def read_index(tally: Tally) -> None:
        host.take_turn(tally, client.lock("index", host.ttl, shared=True), lambda: ["index"], shared=True)
        sleep_in_real_time(3 * host.work_s)

    def work_until_asked(tally: Tally) -> None:
        asked = time.monotonic()
        with (
            client.lock("reindex", host.ttl) as lock,
            recorded(tally, ["reindex"], lock.token, asked, lambda: lock.owned),
        ):
            assert not lock.wanted.is_set()
            other_client.ask("reindex", reason="deploy")
            assert lock.wanted.wait(TIMEOUT_S), "the holder was not told of the ask"
            assert lock.asked

    def receive(ticket: int, receiver: LockdClient) -> int:
        lock = receiver.take_over(ticket, host.ttl)
        try:
            lock.acquire()
        except LockLost:
            return 0
        sleep_in_real_time(host.work_s)
        return lock.detach(2 * TIMEOUT_S)

    def relay(tally: Tally) -> None:
        """Offers each ticket to two clients at once. The lock counts as held from its grant to the last release."""
        asked = time.monotonic()
        with client.lock("export", host.ttl) as lock:
            hold = Hold(["export"], lock.token, time.monotonic(), asked=asked)
            ticket = lock.detach(2 * TIMEOUT_S)
        for _ in range(HAND_OVERS):
            tickets = [each for each in threads.map(partial(receive, ticket), (client, other_client)) if each]
            assert len(tickets) == 1, f"ticket {ticket} had {len(tickets)} receivers"
            (ticket,) = tickets
        hold.end = time.monotonic()
        tally.holds.append(hold)
        assert client.unlock(ticket).released

    def wait_for_export(tally: Tally) -> None:
        host.take_turn(tally, client.lock("export", host.ttl), lambda: ["export"])

    with host.client() as client, host.client() as other_client, ThreadPoolExecutor(2) as threads:
        if host.index == 0:
            yield Workload({"upgrade": upgrade, "ask": work_until_asked, "relay": relay}, interval_s=5 * host.work_s)
        else:
            yield Workload({"index reader": read_index, "export waiter": wait_for_export})
