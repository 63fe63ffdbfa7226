"""Callers that take, renew and release locks at a steady pace, whatever happens to the cluster.

They are in processes of their own: `python -m tests.soak.callers`, driven by JSON lines. LOCKD_ENDPOINTS and its
like say where the cluster is. Callers is the other end of the pipes.
"""

import asyncio
import contextlib
import os
import random
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import asdict
from types import TracebackType
from typing import Any, Self, TypeVar

from lockd_client import AsyncLockdClient, LockdError, RequestId
from tests.integration.checks import Ledger
from tests.integration.contender import Grant, Tally, next_attempt, tally_of
from tests.support.cluster import Cluster
from tests.support.driven import Driven, serve

PROCESSES, TASKS = 2, 64
PATIENCE_S = 60.0
TTL_S, KEPT_TTL_S = 60.0, 30.0
MADE_UP_FOR_S = 20.0
"""Callers that fell behind their pace take the locks of so long a time as fast as they can."""

SHARED_OF = 10
"""Of so many turns one is about a lock that all callers want."""

SHARED, SHARED_LOCKS = "shared/", 3
"""The prefix of those, and how many there are."""

KEPT = "kept/"

T = TypeVar("T")


# ---- inside the process


class _Process:
    """One client, whose tasks run in a thread of their own."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._turns: deque[Tally] = deque()

    def begin(self, place: int, pace_s: float) -> dict[str, int]:
        """pace_s: from one turn of a task to its next one. Returns the lock that is kept, and its token."""
        return self._await(self._begin(place, pace_s))

    def take(self) -> dict[str, Any]:
        """Of the turns that have ended since this was asked last."""
        tally = Tally()
        for _ in range(len(self._turns)):
            tally.add(self._turns.popleft())
        if not self._kept.owned:
            tally.failed.append("the lock that is kept was lost")
        return asdict(tally)

    def stop(self) -> dict[str, Any]:
        self._await(self._end())
        return self.take()

    def _await(self, what: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(what, self._loop).result()

    async def _begin(self, place: int, pace_s: float) -> dict[str, int]:
        self._client = AsyncLockdClient(timeout=PATIENCE_S)
        self._kept = self._client.lock(f"{KEPT}{place}", ttl=KEPT_TTL_S)
        await self._kept.acquire()
        self._stop = asyncio.Event()
        self._tasks = [asyncio.create_task(self._run(f"{place}/{number}", pace_s)) for number in range(TASKS)]
        return {f"{KEPT}{place}": self._kept.token}

    async def _end(self) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)

    async def _run(self, name: str, pace_s: float) -> None:
        chance, due = random.Random(name), time.monotonic() + pace_s * random.random()
        while not await self._is_over_by(due):
            due = max(due + pace_s, time.monotonic() - MADE_UP_FOR_S)
            tally = Tally()
            is_shared = chance.randrange(SHARED_OF) == 0
            try:
                await self._turn(tally, f"{SHARED}{chance.randrange(SHARED_LOCKS)}" if is_shared else name)
            except LockdError as error:
                tally.failed.append(f"{name}: {error!r}: {error}")
            self._turns.append(tally)

    async def _is_over_by(self, due: float) -> bool:
        if (left := due - time.monotonic()) > 0:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stop.wait(), left)
        return self._stop.is_set()

    async def _turn(self, tally: Tally, name: str) -> None:
        """Takes, renews and releases a lock."""
        asked = time.monotonic()
        answer = await _settled(tally, lambda request: self._client.try_lock(name, request=request, ttl=TTL_S))
        if not answer.acquired:
            tally.refusals += 1
            return
        grant = Grant(name, answer.token, time.monotonic(), asked=asked)
        tally.grants.append(grant)
        renewed = await _settled(tally, lambda _: self._client.renew(grant.token, TTL_S))
        grant.let_go = time.monotonic()
        released = await _settled(tally, lambda request: self._client.unlock(grant.token, request=request))
        for what, is_held in (("renewed", renewed.renewed), ("released", released.released)):
            if not is_held:
                tally.failed.append(f"{name}: token {grant.token} was lost before it was {what}")


async def _settled(tally: Tally, call: Callable[[RequestId | None], Awaitable[T]]) -> T:
    """Asks until it knows, under one id."""
    request: RequestId | None = None
    began = time.monotonic()
    tally.calls += 1
    while True:
        try:
            answer = await call(request)
        except LockdError as error:
            request = next_attempt(error, request, began, tally)
        else:
            tally.longest_s = max(tally.longest_s, time.monotonic() - began)
            return answer


# ---- outside


class Callers:
    """total: of all that they have done so far, without the grants. kept: locks that they have all the time."""

    def __init__(self, cluster: Cluster, endpoints: Sequence[str], a_second: float) -> None:
        """a_second: how many locks they are to take, if the cluster gives them."""
        self.ledger, self.total, self.kept = Ledger(), Tally(), dict[str, int]()
        self._pace_s = PROCESSES * TASKS / a_second
        self._processes = []
        for place in range(PROCESSES):
            environment = {
                **cluster.environment(),
                **{f"LOCKD_{name.upper()}": str(file) for name, file in cluster.secured.credentials().items()},
                "LOCKD_ENDPOINTS": ",".join([*endpoints[place:], *endpoints[:place]]),
                "LOCKD_CONFIG": os.devnull,
            }
            command = [sys.executable, "-m", "tests.soak.callers"]
            self._processes.append(Driven(command, environment=environment))

    def __enter__(self) -> Self:
        for place, process in enumerate(self._processes):
            self.kept |= process.call("begin", place=place, pace_s=self._pace_s)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for process in self._processes:
            process.close()

    def check(self, ask: str = "take") -> tuple[Tally, float]:
        """What they have done since this was asked last, and the longest time in which nobody was granted a lock.

        Raises AssertionError where a call failed, or a lock was lost or had two holders.
        """
        asked_at, tally = time.monotonic(), Tally()
        for process in self._processes:
            process.ask(ask)
        for process in self._processes:
            tally.add(tally_of(process.answer()))
        assert tally.failed == [], tally.failed[:10]
        gap_s = self.ledger.check(tally.grants, asked_at)
        tally.grants = []
        self.total.add(tally)
        return tally, gap_s

    def stop(self) -> tuple[Tally, float]:
        """The same, when all of them have ended their turns. The locks that they keep stay held."""
        return self.check("stop")


if __name__ == "__main__":
    serve(_Process())
