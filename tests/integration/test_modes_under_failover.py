"""Uses semaphores, hand-overs, tree locks, upgrades and asks on three real nodes while the leader is killed."""

import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from lockd_client import LockdClient, LockLost, Slots
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

TTL_S = 600.0
WORK_S = 0.03
KILLS = 2
ROUNDS = 3
"""Every kind of work must finish this many times before the first kill, and again after each kill."""
SMALL_REQUESTS = 7
"""This is more than the semaphore has slots, so some request for one slot is always waiting."""

Step = Callable[[LockdClient], None]


class Work:
    """The work that the clients do. Each method is one round of it, and fails if it meets a conflicting holder."""

    def __init__(self) -> None:
        self.finished: Counter[str] = Counter()
        self.stop = threading.Event()
        self._users: Counter[tuple[str, bool]] = Counter()
        self._mutex = threading.Lock()

    @contextmanager
    def using(self, resources: Iterable[str], *, shared: bool = False) -> Iterator[None]:
        keys = [(resource, shared) for resource in resources]
        with self._mutex:
            for resource, _ in keys:
                assert not self._users[resource, False], f"{resource} is held exclusively by another client"
                assert shared or not self._users[resource, True], f"{resource} is shared by another client"
            self._users.update(keys)
        self.stop.wait(WORK_S)
        yield
        with self._mutex:
            self._users.subtract(keys)

    def count(self, what: str) -> None:
        with self._mutex:
            self.finished[what] += 1

    def take_slots(self, client: LockdClient, take: int) -> None:
        with client.semaphore("gpu", TTL_S, slots=5, take=take) as gpus:
            assert len(set(gpus.slots) & set(range(5))) == take
            with self.using(f"slot {slot}" for slot in gpus.slots):
                self.count(f"{take} of 5 slots")

    def take_a_set(self, client: LockdClient) -> None:
        with (
            client.lock_all([Slots("gpu", slots=5), "db/staging/target"], TTL_S) as lock,
            self.using([f"slot {lock.slots[0]}", "db/staging/target"]),
        ):
            self.count("sets")

    def read_the_tree(self, client: LockdClient) -> None:
        with client.lock("db/staging/", TTL_S, tree=True, shared=True), self.using(["db/staging/target"], shared=True):
            self.count("tree locks")

    def upgrade(self, client: LockdClient) -> None:
        with client.lock("index", TTL_S, shared=True) as lock:
            if lock.upgrade():
                with self.using(["index"]):
                    self.count("upgrades")
                lock.downgrade()

    def read_the_index(self, client: LockdClient) -> None:
        with client.lock("index", TTL_S, shared=True), self.using(["index"], shared=True):
            pass
        self.stop.wait(2 * WORK_S)

    def work_until_wanted(self, client: LockdClient) -> None:
        with client.lock("reindex", TTL_S) as lock:
            while not (self.stop.is_set() or lock.wanted.wait(WORK_S)):
                lock.check()
            if lock.asked:
                self.count("asks")

    def ask(self, client: LockdClient) -> None:
        client.ask("reindex", reason="deploy")
        self.stop.wait(3 * WORK_S)

    def try_the_export(self, client: LockdClient) -> None:
        assert not client.try_lock("export/7", ttl=TTL_S), "the lock was free during a hand-over"
        self.stop.wait(WORK_S)

    def repeat(self, step: Step, client: LockdClient) -> None:
        while not self.stop.is_set():
            step(client)


class Relay:
    """Passes one lock on for the whole test. Every ticket is offered to two clients at the same time."""

    def __init__(self, work: Work, pool: ThreadPoolExecutor, rival: LockdClient, ticket: int) -> None:
        self.ticket = ticket
        self._work, self._pool, self._rival = work, pool, rival

    def pass_on(self, client: LockdClient) -> None:
        tickets = [ticket for ticket in self._pool.map(self._receive, (client, self._rival)) if ticket]
        assert len(tickets) == 1, f"ticket {self.ticket} had {len(tickets)} receivers"
        (self.ticket,) = tickets

    def _receive(self, client: LockdClient) -> int:
        lock = client.take_over(self.ticket, TTL_S)
        try:
            lock.acquire()
        except LockLost:
            return 0
        with self._work.using(["export/7"]):
            self._work.count("hand-overs")
        return lock.detach(TTL_S)


def test_semaphores_tree_locks_and_handovers_stay_safe_and_make_progress_across_leader_failures(tmp_path: Path) -> None:
    work = Work()
    kinds = ("1 of 5 slots", "4 of 5 slots", "sets", "tree locks", "upgrades", "asks", "hand-overs")
    with running(tmp_path) as cluster, ThreadPoolExecutor(32) as pool, ExitStack() as clients:

        def new_client() -> LockdClient:
            return clients.enter_context(cluster.client(timeout=TIMEOUT_S))

        client = new_client()
        with client.lock("export/7", TTL_S, wait=0) as lock:
            relay = Relay(work, pool, new_client(), lock.detach(TTL_S))
        next_export = pool.submit(new_client().lock("export/7", TTL_S).acquire)
        steps: list[Step] = [partial(work.take_slots, take=take) for take in [4] + [1] * SMALL_REQUESTS]
        steps += [work.take_a_set, work.read_the_tree, work.upgrade, work.read_the_index]
        steps += [work.work_until_wanted, work.ask, work.try_the_export, relay.pass_on]
        workers = [pool.submit(work.repeat, step, new_client()) for step in steps]

        def wait_for_rounds() -> None:
            before = work.finished.copy()

            def every_kind_of_work_has_finished() -> bool:
                for worker in workers:
                    assert not worker.done() or worker.result()
                return all(work.finished[kind] >= before[kind] + ROUNDS for kind in kinds)

            eventually(every_kind_of_work_has_finished)

        try:
            wait_for_rounds()
            for _ in range(KILLS):
                leader = cluster.wait_until_healthy()
                cluster.kill(leader)
                wait_for_rounds()
                cluster.start(leader)
        finally:
            work.stop.set()
        for worker in workers:
            worker.result(TIMEOUT_S)

        assert [(holder.name, holder.token) for holder in client.list()] == [("export/7", relay.ticket)]
        assert not next_export.done()
        assert client.unlock(relay.ticket)
        assert next_export.result(TIMEOUT_S)
