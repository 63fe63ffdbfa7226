"""Lets Redis clients and `lockd run` loops contend while leaders are killed and frozen, and looks for two holders.

The Redis clients find their node through Sentinel. Each is a process that this one controls and times. It counts as a
holder from the moment that it reports the lock until it is told to release it, or until its TTL has passed since it was
told to acquire or extend it. A command of `lockd run` counts as a holder for as long as it is seen to run.

A client that releases with DEL is safe only while its work ends within its TTL, so it keeps to that. The others are
sometimes late on purpose.
"""

import contextlib
import itertools
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.redis_clients.libraries import LIBRARIES, PREFIX, Library
from tests.redis_clients.nodes import RedisCluster, running_with_redis
from tests.redis_clients.observer import Hold, overlaps
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.json_process import JsonProcess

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

WORK = """
import time
for _ in range(10):
    print(time.monotonic(), flush=True)
    time.sleep(0.005)
"""


class Contender:
    """Takes turns at the locks until it is stopped, and records its holds."""

    def __init__(self, title: str, names: Sequence[str], seed: int, stopping: threading.Event) -> None:
        self.title, self._names, self._stopping = title, names, stopping
        self._random = random.Random(f"{seed}/{title}")
        self.holds: list[Hold] = []
        self.errors: Counter[str] = Counter()
        self.asked_for_last_grant = 0.0

    def run(self) -> None:
        while not self._stopping.is_set():
            self._take_turn()

    def _take_turn(self) -> None:
        raise NotImplementedError


class RedisClient(Contender):
    def __init__(self, driver: JsonProcess, library: Library, *common: Any) -> None:
        super().__init__(*common)
        self._driver, self._library = driver, library

    def _call(self, do: str, **arguments: object) -> bool:
        answer = self._driver.call(do, client=0, **arguments)
        if isinstance(answer, dict):
            self.errors[answer["error"]] += 1
        return answer is True

    def _take_turn(self) -> None:
        """Uses one lock object several times, because some libraries then send the same value again."""
        names = self._random.sample(self._names, self._random.randint(1, min(2, self._library.names_max)))
        ttl = self._random.choice(TTLS_MS) if self._library.checks_value else UNCHECKED_TTL_MS
        self._call("new", names=names, ttl=ttl, db=0)
        for _ in range(5):
            asked = time.monotonic()
            if self._call("acquire"):
                self.asked_for_last_grant = asked
                hold = self._hold if self._library.checks_value else self._hold_unchecked
                hold(names, asked + ttl / 1000)
            self._stopping.wait(POLL_S * self._random.uniform(0.5, 1.5))

    def _hold_unchecked(self, names: Sequence[str], until: float) -> None:
        """Sends its DEL only if that is answered or given up before the lock can expire."""
        start = time.monotonic()
        self._stopping.wait(self._random.uniform(0, 0.05))
        self.holds += [Hold(name, self.title, start, min(until, time.monotonic())) for name in names]
        if until - time.monotonic() > UNCHECKED_TTL_MS / 2000:
            self._call("release")

    def _hold(self, names: Sequence[str], until: float) -> None:
        start = time.monotonic()
        for _ in range(self._random.choice((0, 0, 1, 2))):
            self._stopping.wait(self._random.uniform(0, 0.05))
            ttl, asked = self._random.choice(TTLS_MS), time.monotonic()
            if not self._call("extend", ttl=ttl):
                until = min(until, asked + ttl / 1000)  # A failed call may have shortened the lock all the same.
                break
            until = asked + ttl / 1000
        is_late = self._random.random() < 0.05
        self._stopping.wait(until + 0.5 - time.monotonic() if is_late else self._random.uniform(0, 0.05))
        self.holds += [Hold(name, self.title, start, min(until, time.monotonic())) for name in names]
        self._call("release")


class RunLoop(Contender):
    def __init__(self, environment: Mapping[str, str], *common: Any) -> None:
        super().__init__(*common)
        self._environment = environment

    def _take_turn(self) -> None:
        name, asked = self._random.choice(self._names), time.monotonic()
        command = [sys.executable, "-m", "lockd", "run", "--wait", "10", name, "--", sys.executable, "-SEc", WORK]
        done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
        if times := [float(line) for line in done.stdout.split()]:
            self.holds.append(Hold(name, self.title, times[0], times[-1]))
            self.asked_for_last_grant = asked
        if done.returncode:
            self.errors[f"lockd run exited with {done.returncode}"] += 1
        self._stopping.wait(self._random.uniform(0, 1))


def _kill(cluster: RedisCluster, id: int, meanwhile: Callable[[], None]) -> None:
    cluster.kill(id)
    meanwhile()
    cluster.start(id)


def _freeze(cluster: RedisCluster, id: int, meanwhile: Callable[[], None]) -> None:
    with cluster.paused(id):
        meanwhile()


def trial(folder: Path, seed: int, *, clients: int, loops: int, locks: int, faults: int, calm_s: float = 0.0) -> str:
    """Runs the trial, and returns a summary. Every contender must get a lock while each failed leader is still away."""
    names, stopping = [f"{PREFIX}{number}" for number in range(locks)], threading.Event()
    with running_with_redis(folder) as cluster, contextlib.ExitStack() as stack:
        leader = cluster.wait_for_leader()
        ports = [cluster.redis_ports[id] for id in (leader, *cluster.others(leader))]  # The first fault hits everyone.
        contenders: list[Contender] = []
        for number, kind in zip(range(clients), itertools.cycle(KINDS)):
            driver = stack.enter_context(LIBRARIES[kind].start(*ports, sentinel=True))
            common = (f"{kind} #{number}", names, seed, stopping)
            contenders.append(RedisClient(driver, LIBRARIES[kind], *common))
        for number, environment in enumerate(cluster.client_environments(loops)):
            contenders.append(RunLoop(environment, f"lockd run #{number}", names, seed, stopping))
        threads = stack.enter_context(ThreadPoolExecutor(len(contenders)))
        stack.callback(stopping.set)
        running = [threads.submit(contender.run) for contender in contenders]
        _wait_for_everyone(contenders, running)
        for _, fault in zip(range(faults), itertools.cycle((_freeze, _kill))):
            sleep_in_real_time(calm_s)
            fault(cluster, cluster.wait_until_healthy(), lambda: _wait_for_everyone(contenders, running))
        cluster.wait_until_healthy()
        _wait_for_everyone(contenders, running)
        stopping.set()
        for each in running:
            each.result()
        tracebacks = [id for id, node in cluster.nodes.items() if "Traceback" in node.log.read_text()]
        assert tracebacks == [], f"nodes {tracebacks} logged a traceback"
    holds = [hold for contender in contenders for hold in contender.holds]
    assert overlaps(holds) == [], f"two holders: {overlaps(holds)[:5]}"
    by_run = sum(len(contender.holds) for contender in contenders if isinstance(contender, RunLoop))
    with_del = sum(len(contender.holds) for contender in contenders if "DEL" in contender.title)
    errors = sum((contender.errors for contender in contenders), Counter[str]())
    kinds = f"{by_run} of them by lockd run and {with_del} released with DEL"
    return f"{len(holds)} holds, {kinds}, {faults} faults, no overlap; errors: {dict(errors)}"


def _wait_for_everyone(contenders: Sequence[Contender], running: Sequence[Future[None]]) -> None:
    """Waits until each contender has been granted a lock that it asked for after this call."""
    since = time.monotonic()

    def waiting() -> list[str]:
        for each in filter(Future.done, running):
            each.result()
        return [contender.title for contender in contenders if contender.asked_for_last_grant < since]

    with contextlib.suppress(AssertionError):
        eventually(lambda: not waiting(), 2 * TIMEOUT_S)
    assert waiting() == [], f"these got no lock: {waiting()}"
