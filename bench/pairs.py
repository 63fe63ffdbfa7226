"""The caller of bench/beside.py. It runs in a process of its own, so that it can use another checkout's client."""

import asyncio
import itertools
import sys
import time

from lockd_client import AsyncLockdClient, LockdClient
from tests.support.json_process import serve

TTL_S = 30.0
CALL_S = 10.0


class Caller:
    """Takes and releases locks with new names, and returns the seconds that each pair of calls took."""

    def __init__(self, endpoints: list[str]) -> None:
        self._client = LockdClient(endpoints=endpoints, timeout=CALL_S)
        self._names = (f"bench/{number:012}" for number in itertools.count(1))

    def in_one_thread(self, calls: int) -> list[float]:
        times = []
        for _ in range(calls):
            began = time.perf_counter()
            assert self._client.unlock(self._client.try_lock(next(self._names), ttl=TTL_S).token).released
            times.append(time.perf_counter() - began)
        return times

    def in_tasks(self, endpoint: str, tasks: int, calls: int) -> list[float]:
        """Makes `calls` pairs in each of this many tasks, which share one asyncio client."""

        async def pairs(client: AsyncLockdClient) -> list[float]:
            times = []
            for _ in range(calls):
                began = time.perf_counter()
                answer = await client.try_lock(next(self._names), ttl=TTL_S)
                assert (await client.unlock(answer.token)).released
                times.append(time.perf_counter() - began)
            return times

        async def run() -> list[float]:
            async with AsyncLockdClient(endpoints=[endpoint], timeout=CALL_S) as client:
                return list(itertools.chain(*await asyncio.gather(*(pairs(client) for _ in range(tasks)))))

        return asyncio.run(run())


if __name__ == "__main__":
    serve(Caller(sys.argv[1:]))
