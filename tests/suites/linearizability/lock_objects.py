"""Runs programs that use `with client.lock()`, blocking or with asyncio, and records when they believe they hold it."""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, NamedTuple

from lockd_client import AsyncLockdClient, LockdClient, LockLost, LockTimeout, OutcomeUnknown, SessionLost, Unavailable
from tests.suites.linearizability.history import Belief, Holder
from tests.suites.linearizability.turns import LONG_WAIT_S, OBJECTS, SHORT_WAIT_S, TTL_S
from tests.support.eventually import async_eventually, eventually
from tests.support.proxy import Proxy

POLL_S = 0.05
SHARED_CHANCE = 0.3
SESSION_CHANCE = 0.3
"""The chance that a lock is re-entrant, and is therefore held in a session that the client manages."""
SLOW_LINK_S = 0.3
"""Before a holder is cut off, its data is delayed by this much. That is well above a client's margin of safety."""


class Habit(NamedTuple):
    """Says which lock a program takes, and for how many TTLs it keeps the lock at least and at most."""

    name: str
    ttl_s: float
    ttls_held: tuple[float, float]


BUSY = Habit(f"{OBJECTS}busy", TTL_S, (0, 0.2))
CUT_OFF = Habit(f"{OBJECTS}cut-off", TTL_S, (3, 3))
LASTING = (
    Habit(f"{OBJECTS}shortest-ttl", TTL_S, (2, 4)),
    Habit(f"{OBJECTS}short-ttl", 16, (1.1, 3)),
    Habit(f"{OBJECTS}medium-ttl", 20, (1.1, 2)),
    Habit(f"{OBJECTS}default-ttl", 30, (1.1, 1.5)),
    Habit(f"{OBJECTS}default-ttl-for-long", 30, (3, 4)),
)
"""By the manual's rule, the TTLs of 16, 20 and 30 seconds survive outages of 3, 5 and 10 seconds."""
COMPUTING = Habit(f"{OBJECTS}computing", 20, (1.1, 1.5))
COMPUTING_AT_ONE_NODE = Habit(f"{OBJECTS}computing-at-one-node", 6, (1.1, 2))
"""This program knows only one node, so faults make it lose its lock in the middle of a C call."""


class Program:
    """Takes one lock again and again. With a proxy, it loses its network during each hold."""

    def __init__(
        self, name: str, habit: Habit, endpoints: Sequence[str], rng: Random, began: float, proxy: Proxy | None = None
    ) -> None:
        self.beliefs: list[Belief] = []
        self.is_finishing = False
        self._name = name
        self._habit = habit
        self._endpoints = endpoints
        self._rng = rng
        self._began = began
        self._proxy = proxy
        self._turns = 0
        self._belief: Belief | None = None

    def finish(self) -> None:
        self.is_finishing = True

    def run_blocking(self) -> None:
        with LockdClient(endpoints=self._endpoints) as client:
            while not self.is_finishing:
                with self._turn(is_async=False) as options, client.lock(**options) as lock:
                    eventually(partial(next, self._work(lock, options), True), math.inf, every_s=POLL_S)

    async def run_async(self) -> None:
        async with AsyncLockdClient(endpoints=self._endpoints) as client:
            while not self.is_finishing:
                with self._turn(is_async=True) as options:
                    async with client.lock(**options) as lock:
                        await async_eventually(partial(next, self._work(lock, options), True), math.inf, every_s=POLL_S)

    @contextmanager
    def _turn(self, *, is_async: bool) -> Iterator[dict[str, Any]]:
        """Yields the arguments of `lock()`, and records the belief if the lock was acquired."""
        self._turns += 1
        self._belief = None
        error = ""
        try:
            yield {
                "name": self._habit.name,
                "ttl": self._habit.ttl_s,
                "owner": f"{self._name}.{self._turns}",
                "shared": self._habit is BUSY and self._rng.random() < SHARED_CHANCE,
                "reentrant": self._proxy is None and self._rng.random() < SESSION_CHANCE,
                "wait": self._rng.choice([SHORT_WAIT_S, LONG_WAIT_S, LONG_WAIT_S]),
            }
        except LockLost as lost:
            error = str(lost)
        except LockTimeout, OutcomeUnknown, SessionLost, Unavailable:
            pass  # A wait or a release has outlasted a fault.
        self._record(error, is_async=is_async)

    def _record(self, error: str, *, is_async: bool) -> None:
        if self._belief is not None:
            self._keep(replace(self._belief, left=self._now(), is_lost=bool(error), error=error, is_async=is_async))

    def _keep(self, belief: Belief) -> None:
        self.beliefs.append(belief)

    def _compute(self, seconds: float) -> None:
        """Does the work of a hold that is to last this much longer. An ordinary program only polls its lock."""

    def _work(self, lock: Any, options: dict[str, Any]) -> Iterator[bool]:
        """Yields False for as long as the program keeps the lock, and notes until when it was told that it has it.

        What `remaining()` promises counts up to the end of the block, however late the program notices a loss.
        """
        began = promised = self._now()
        holder = Holder(options["name"], "SHARED" if options["shared"] else "EXCLUSIVE", options["owner"], lock.token)
        ends = began + self._habit.ttl_s * self._rng.uniform(*self._habit.ttls_held)
        with ExitStack() as faults:
            is_cut_off = False
            if self._proxy:
                self._proxy.delay(SLOW_LINK_S)
                faults.callback(self._proxy.delay, 0)
            try:
                while lock.owned:
                    now = self._now()
                    deadline = now + lock.remaining()
                    was_renewed = began < promised < deadline - POLL_S
                    promised = max(promised, deadline) if deadline > now else promised
                    if now >= ends or self.is_finishing:
                        break
                    self._compute(ends - now)
                    if self._proxy and was_renewed and not is_cut_off:
                        faults.enter_context(self._proxy.blocked())
                        is_cut_off = True
                    yield False
            finally:
                until = min(promised, self._now())
                self._belief = Belief(holder, self._habit.ttl_s, began, until, until, is_cut_off=bool(self._proxy))

    def _now(self) -> float:
        return time.monotonic() - self._began
