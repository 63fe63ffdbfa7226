"""Ready-made sets of callers for the load generator in `load.py`."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from random import Random

from lockd_client import AsyncLockdClient, LockdClient
from tests.support import retry
from tests.support.load import Caller, Workload
from tests.support.tally import Hold, Tally

QUEUE = "ci/queue"
TTL_S, SESSION_TTL_S = 20.0, 12.0

KEPT, SHARED = "kept/", "shared/"
SHARED_LOCKS = 3
STEADY_PROCESSES, STEADY_TASKS = 2, 64
STEADY_TTL_S, KEPT_TTL_S = 60.0, 30.0


@contextmanager
def _recorded(tally: Tally, token: int) -> Iterator[None]:
    """Records the block as a hold of QUEUE."""
    start = time.monotonic()
    yield
    tally.holds.append(Hold([QUEUE], token, start, time.monotonic()))


@asynccontextmanager
async def mixed(
    make_client: Callable[[], LockdClient], make_async_client: Callable[[], AsyncLockdClient]
) -> AsyncIterator[Workload]:
    """Uses both clients in every common way, and never retries: any error that reaches a caller is a failure.

    Six callers queue for one lock, four use locks of their own, and one checks a lock that a session keeps alive. All
    names begin with `ci/`.
    """

    def alone(name: str, tally: Tally) -> None:
        answer = client.try_lock(name, ttl=TTL_S)
        assert answer.acquired, answer
        assert client.is_locked(name)
        assert client.unlock(answer.token).released
        tally.calls += 3

    def queued(owner: str, tally: Tally) -> None:
        with client.lock(QUEUE, TTL_S, owner=owner) as lock, _recorded(tally, lock.token):
            tally.calls += 2

    def by_name(tally: Tally) -> None:
        """Makes the calls of the Go lockd. They carry no request ID, so their outcome must never be unknown."""
        assert client.Lock("ci/by name")
        assert client.IsLocked("ci/by name")
        assert client.Unlock("ci/by name")
        tally.calls += 3

    def keeper(tally: Tally) -> None:
        kept.check()
        assert client.check_token("ci/kept", kept.token)
        assert not client.try_lock("ci/kept", ttl=TTL_S).acquired
        tally.calls += 2

    async def task_alone(tally: Tally) -> None:
        answer = await async_client.try_lock("ci/a task", ttl=TTL_S)
        assert answer.acquired, answer
        assert (await async_client.unlock(answer.token)).released
        tally.calls += 2

    async def task_queued(owner: str, tally: Tally) -> None:
        async with async_client.lock(QUEUE, TTL_S, owner=owner) as lock:
            with _recorded(tally, lock.token):
                await asyncio.sleep(0)
        tally.calls += 2

    callers: dict[str, Caller] = {"by name": by_name, "keeper": keeper, "task alone": task_alone}
    callers |= {f"alone {number}": partial(alone, f"ci/alone {number}") for number in range(2)}
    callers |= {f"queued {number}": partial(queued, f"thread {number}") for number in range(3)}
    callers |= {f"task queued {number}": partial(task_queued, f"task {number}") for number in range(3)}
    with (
        make_client() as client,
        client.open_session(SESSION_TTL_S) as session,
        client.lock("ci/kept", session=session) as kept,
    ):
        async with make_async_client() as async_client:
            yield Workload(callers, {"ci/kept": kept.token})


@asynccontextmanager
async def steady(index: int) -> AsyncIterator[Workload]:
    """Runs tasks that take, renew and release locks, retrying each call until its outcome is known.

    One round in ten uses a lock under `SHARED`, which all tasks want. The client also holds one lock under `KEPT`
    throughout. Use `steady_interval_s` to pace the tasks.
    """

    async def caller(own: str, rng: Random, tally: Tally) -> None:
        name = f"{SHARED}{rng.randrange(SHARED_LOCKS)}" if rng.randrange(10) == 0 else own
        asked = time.monotonic()
        answer = await retry.async_retried(tally, lambda id: client.try_lock(name, request=id, ttl=STEADY_TTL_S))
        if answer.acquired:
            hold = Hold([name], answer.token, time.monotonic(), asked=asked)
            tally.holds.append(hold)
            renewal = await retry.async_retried(tally, lambda _: client.renew(hold.token, STEADY_TTL_S))
            hold.end = time.monotonic()
            release = await retry.async_retried(tally, lambda id: client.unlock(hold.token, request=id))
            assert renewal.renewed, f"{hold} was lost before it was renewed"
            assert release.released, f"{hold} was lost before it was released"
        else:
            tally.refusals += 1
        assert kept.owned, f"{KEPT}{index} was lost"

    names = [f"{index}/{task}" for task in range(STEADY_TASKS)]
    async with AsyncLockdClient(timeout=retry.RETRY_FOR_S) as client, client.lock(f"{KEPT}{index}", KEPT_TTL_S) as kept:
        yield Workload({name: partial(caller, name, Random(name)) for name in names}, {f"{KEPT}{index}": kept.token})


def steady_interval_s(locks_per_second: float) -> float:
    """Returns the interval between a task's rounds at which `STEADY_PROCESSES` processes reach this rate."""
    return STEADY_PROCESSES * STEADY_TASKS / locks_per_second
