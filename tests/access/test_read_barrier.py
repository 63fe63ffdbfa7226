"""Tests that a barrier serves only the callers who asked before it began."""

import asyncio

from lockd.access.read_barrier import ReadBarrier
from lockd.raft.errors import NoLeader


class Log:
    """Fakes a Raft log whose barriers complete when the test says so."""

    def __init__(self) -> None:
        self.begun: list[asyncio.Future[object]] = []

    async def pass_barrier(self, timeout_s: float) -> object:
        self.begun.append(asyncio.get_running_loop().create_future())
        return await self.begun[-1]


async def some_turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_reads_that_arrive_while_a_node_catches_up_with_the_log_share_one_further_catch_up():
    log = Log()
    freshness = ReadBarrier(log.pass_barrier)
    first = asyncio.ensure_future(freshness.catch_up())
    await some_turns()
    later = [asyncio.ensure_future(freshness.catch_up()) for _ in range(3)]
    await some_turns()
    log.begun[0].set_result(None)
    assert await first
    while len(log.begun) == 1:
        await asyncio.sleep(0)
    assert not any(each.done() for each in later)
    log.begun[1].set_result(None)
    assert await asyncio.gather(*later) == [True] * 3
    assert len(log.begun) == 2, "they share one"


async def test_read_barrier_fails_until_there_is_a_leader():
    log = Log()
    freshness = ReadBarrier(log.pass_barrier)
    for outcome, expected in ((NoLeader("none"), False), (None, True)):
        asked = asyncio.ensure_future(freshness.catch_up())
        await some_turns()
        if outcome:
            log.begun[-1].set_exception(outcome)
        else:
            log.begun[-1].set_result(None)
        assert await asked is expected
