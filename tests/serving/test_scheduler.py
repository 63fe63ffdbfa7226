"""Tests how many operations start in one event-loop iteration, and whose they are."""

import asyncio

from lockd.serving.limits.scheduler import (
    BYTES_PER_START,
    RENEWALS,
    RESERVED_STARTS,
    STARTS_PER_ITERATION,
    FairScheduler,
)


def test_scheduler_limits_the_requests_started_per_event_loop_iteration():
    async def run() -> list[int]:
        turns, begun = FairScheduler(), 0

        async def begin() -> None:
            nonlocal begun
            await turns.take("greedy")
            begun += 1

        tasks = [asyncio.ensure_future(begin()) for _ in range(4 * STARTS_PER_ITERATION)]
        counts = []
        for _ in range(20):
            await asyncio.sleep(0)
            counts.append(begun)
        await asyncio.gather(*tasks)
        return counts

    counts = asyncio.run(run())
    steps = [later - before for before, later in zip([0, *counts], counts, strict=False)]
    assert max(steps) <= STARTS_PER_ITERATION
    assert counts[-1] == 4 * STARTS_PER_ITERATION


def test_backlog_of_one_caller_does_not_starve_another():
    async def run() -> list[str]:
        turns = FairScheduler()
        order: list[str] = []

        async def begin(key: str) -> None:
            await turns.take(key)
            order.append(key)

        tasks = [asyncio.ensure_future(begin("greedy")) for _ in range(9 * STARTS_PER_ITERATION)]
        await asyncio.sleep(0)
        tasks.append(asyncio.ensure_future(begin("modest")))
        await asyncio.gather(*tasks)
        return order

    assert asyncio.run(run()).index("modest") <= 2 * STARTS_PER_ITERATION + 2


def test_renewals_start_before_a_backlog_of_other_work_but_do_not_starve_it():
    async def run() -> list[str]:
        scheduler = FairScheduler()
        order: list[str] = []

        async def begin(key: str) -> None:
            await scheduler.take(key)
            order.append(key)

        keys = [f"caller {number}" for number in range(9 * STARTS_PER_ITERATION)] + [RENEWALS] * 1000
        await asyncio.gather(*map(begin, keys))
        return order

    second_iteration = asyncio.run(run())[STARTS_PER_ITERATION : 2 * STARTS_PER_ITERATION]
    first = STARTS_PER_ITERATION - RESERVED_STARTS
    assert [key == RENEWALS for key in second_iteration] == [True] * first + [False] * RESERVED_STARTS


def test_scheduler_delays_the_next_request_in_proportion_to_the_response_size():
    async def run() -> int:
        turns, waited = FairScheduler(), 0
        await turns.take("a")
        turns.charge(3 * STARTS_PER_ITERATION * BYTES_PER_START)
        task = asyncio.ensure_future(turns.take("a"))
        while not task.done():
            waited += 1
            await asyncio.sleep(0)
        return waited

    assert asyncio.run(run()) >= 3


async def test_cancelled_waiter_does_not_block_the_scheduler():
    turns = FairScheduler()
    turns.charge(2 * STARTS_PER_ITERATION * BYTES_PER_START)
    gone = asyncio.ensure_future(turns.take("a"))
    await asyncio.sleep(0)
    gone.cancel()
    for _ in range(STARTS_PER_ITERATION):
        await turns.take("a")
