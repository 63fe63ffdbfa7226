"""Lets Redis clients and `lockd run` loops contend while leaders are killed and frozen, and looks for two holders.

The Redis clients find their node through Sentinel. Each is a process that this one controls and times. It counts as a
holder from the moment that it reports the lock until it is told to release it, or until its TTL has passed since it was
told to acquire or extend it. A command of `lockd run` counts as a holder for as long as it is seen to run.

A client that releases with DEL is safe only while its work ends within its TTL, so it keeps to that. The others are
sometimes late on purpose.
"""

import itertools
import random
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

from tests.suites.faults.cluster import FullCluster
from tests.suites.faults.trial import Trial
from tests.suites.faults.workloads.commands import Command
from tests.suites.faults.workloads.host import ClientHost
from tests.suites.redis_clients.libraries import LIBRARIES, PREFIX, Library
from tests.support.eventually import sleep_in_real_time
from tests.support.json_process import JsonProcess
from tests.support.load import Caller, LoadProcesses, Workload
from tests.support.tally import Hold, Tally

KINDS = (
    "redis-py newest",
    "SET NX with DEL",
    "redlock 5",
    "redis-semaphore",
    "redis-py 5.2.1 asyncio",
    "redlock 4.2",
    "SET NX with DEL",
    "redis-py 3.5.3",
    "redis-py newest asyncio",
    "redis-py 5.2.1",
)
TTLS_MS = (500, 2_000, 3_000)
UNCHECKED_TTL_MS = 10_000
POLL_S = 0.1
COMMAND_S = 0.05


class RedisClient:
    """Takes turns at the locks through one library, and records its holds."""

    def __init__(self, title: str, driver: JsonProcess, library: Library, names: Sequence[str], seed: int) -> None:
        self._title, self._driver, self._library, self._names = title, driver, library, names
        self._random = random.Random(f"{seed}/{title}")
        self._tries_left = 0

    def take_turn(self, tally: Tally) -> None:
        """Polls until it gets a lock. It reuses each lock object, because some libraries then send the same value."""
        while not tally.holds:
            if not self._tries_left:
                self._new_lock(tally)
            self._tries_left -= 1
            asked = time.monotonic()
            if self._call(tally, "acquire"):
                hold = self._hold if self._library.checks_value else self._hold_unchecked
                hold(tally, asked + self._ttl / 1000)
            sleep_in_real_time(POLL_S * self._random.uniform(0.5, 1.5))

    def _new_lock(self, tally: Tally) -> None:
        self._wanted = self._random.sample(self._names, self._random.randint(1, min(2, self._library.names_max)))
        self._ttl = self._random.choice(TTLS_MS) if self._library.checks_value else UNCHECKED_TTL_MS
        self._tries_left = 5
        self._call(tally, "new", names=self._wanted, ttl=self._ttl, db=0)

    def _call(self, tally: Tally, do: str, **arguments: object) -> bool:
        answer = self._driver.call(do, client=0, **arguments)
        tally.calls += 1
        tally.unavailable += isinstance(answer, dict)  # The library raised an error.
        return answer is True

    def _hold_unchecked(self, tally: Tally, until: float) -> None:
        """Sends its DEL only if that is answered or given up before the lock can expire."""
        start = time.monotonic()
        sleep_in_real_time(self._random.uniform(0, 0.05))
        tally.holds.append(Hold(self._wanted, 0, start, min(until, time.monotonic()), owner=self._title))
        if until - time.monotonic() > UNCHECKED_TTL_MS / 2000:
            self._call(tally, "release")

    def _hold(self, tally: Tally, until: float) -> None:
        start = time.monotonic()
        for _ in range(self._random.choice((0, 0, 1, 2))):
            sleep_in_real_time(self._random.uniform(0, 0.05))
            ttl, asked = self._random.choice(TTLS_MS), time.monotonic()
            if not self._call(tally, "extend", ttl=ttl):
                until = min(until, asked + ttl / 1000)  # A failed call may have shortened the lock all the same.
                break
            until = asked + ttl / 1000
        is_late = self._random.random() < 0.05
        sleep_in_real_time(until + 0.5 - time.monotonic() if is_late else self._random.uniform(0, 0.05))
        tally.holds.append(Hold(self._wanted, 0, start, min(until, time.monotonic()), owner=self._title))
        self._call(tally, "release")


@asynccontextmanager
async def libraries(
    index: int, ports: list[int], seed: int, clients: int, loops: int, locks: int
) -> AsyncIterator[Workload]:
    """Opens the workload of the Redis clients and the loops of `lockd run`."""
    names, rng = [f"{PREFIX}{number}" for number in range(locks)], random.Random(seed)
    host = ClientHost(index, count=1, seed=seed, rate=0, pace=1, ttl=30, http_endpoints=[], redis_endpoints=[])

    def run_command(tally: Tally) -> None:
        Command(host, rng.choice(names), COMMAND_S).wait(tally)
        sleep_in_real_time(rng.uniform(0, 1))

    callers: dict[str, Caller] = {f"lockd run #{number}": run_command for number in range(loops)}
    with ExitStack() as stack:
        for number, kind in zip(range(clients), itertools.cycle(KINDS)):
            title, driver = f"{kind} #{number}", stack.enter_context(LIBRARIES[kind].start(*ports, sentinel=True))
            callers[title] = RedisClient(title, driver, LIBRARIES[kind], names, seed).take_turn
        yield Workload(callers)


def trial(folder: Path, seed: int, *, clients: int, loops: int, locks: int, faults: int, calm_s: float = 0.0) -> str:
    """Runs the trial, and returns a summary. Every caller must get a lock while each failed leader is still away."""

    def freeze() -> None:
        with cluster.paused(cluster.wait_for_leader()):
            load.wait_for_every_caller()

    def kill() -> None:
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        load.wait_for_every_caller()
        cluster.start(leader)

    for kind in KINDS[:clients]:
        LIBRARIES[kind].interpreter()  # This installs the library, or reports that it is missing.
    with FullCluster(folder) as cluster, LoadProcesses(None, cluster.client_environments(1)) as load:
        cluster.start()
        leader = cluster.wait_until_healthy()
        ports = [cluster.redis_ports[id] for id in (leader, *cluster.others(leader))]  # The first fault hits everyone.
        load.start(libraries, 0, ports=ports, seed=seed, clients=clients, loops=loops, locks=locks)
        load.wait_for_every_caller()
        checked = Trial(cluster, load, cluster.wait_until_healthy)
        for _, fault in zip(range(faults), itertools.cycle((freeze, kill))):
            sleep_in_real_time(calm_s)
            checked.do(fault.__name__, fault)
        checked.end()
    return checked.report()
