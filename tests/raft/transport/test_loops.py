"""Checks that the event loops of these tests hide a stall from their timers, and that the timers still expire."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from tests.raft.transport.loops import on_each_loop, run_on
from tests.support import event_loops
from tests.support.event_loops import TICK_S
from tests.support.eventually import sleep_in_real_time


@on_each_loop
def test_stall_does_not_use_up_a_timeout(loop):
    async def scenario():
        async with asyncio.timeout(20 * TICK_S):
            sleep_in_real_time(30 * TICK_S)
            for _ in range(3):
                await asyncio.sleep(0)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), timeout=4 * TICK_S)

    run_on(loop, scenario())


@on_each_loop
def test_clock_advances_although_the_machine_stalls_between_any_two_readings(loop, monkeypatch):
    async def scenario():
        began = asyncio.get_running_loop().time()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), timeout=10 * TICK_S)
        assert asyncio.get_running_loop().time() >= began + 9 * TICK_S

    monkeypatch.setattr(event_loops, "time", SimpleNamespace(monotonic=itertools.count(0.0).__next__))
    run_on(loop, scenario())
