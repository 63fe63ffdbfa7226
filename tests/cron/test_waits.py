"""Tests that a scheduled run waits as long as its comment says, and is neither skipped in silence nor held up."""

import asyncio
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from lockd.cron.comment import parse_comment
from lockd.cron.crontab import CrontabJob
from lockd.cron.keeping import OutputKeeper
from lockd.cron.timetable import Due
from lockd.cron.turn import NOT_RUN, Services, Turn
from lockd_client import Unavailable
from lockd_client._schedules.cron import checked_cron
from lockd_client.aio_locks import AsyncLock
from lockd_client.clock import unix_time

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def home(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))


def start_turn(client, comment, log):
    """Starts today's turn of the job `a`, on a host that cannot start processes."""
    schedule = checked_cron("@daily", "UTC")
    options = parse_comment(comment, "@daily", "UTC").options
    job = CrontabJob(name="a", line=1, schedule=schedule, command="true", options=options)
    spawner = Mock(spawn=Mock(side_effect=OSError("no memory")))
    connection = Mock(client=lambda: nullcontext(client), environment={})
    services = Services(connection, spawner, log, str, OutputKeeper(connection, log))
    return Turn(Due(job, schedule.next(int(unix_time()) - 86_400)), services)


@pytest.mark.parametrize(("can_ask", "reason"), [(True, "ada has held its lock"), (False, "its lock has ended")])
async def test_run_whose_wait_ends_is_logged_even_if_its_holder_is_unknown(lockd_server, monkeypatch, can_ask, reason):
    log = Mock()
    async with lockd_server.async_client() as client:
        assert await client.try_lock("a", ttl=600, owner="ada")
        if not can_ask:
            monkeypatch.setattr(client, "holders", Mock(side_effect=Unavailable))
        turn = start_turn(client, "a --wait 1", log)
        await asyncio.to_thread(lockd_server.until_waiting, "a")
        await lockd_server.advance_async(2)
        assert await turn.task == NOT_RUN
    assert reason in log.say.call_args.args[0]


@pytest.mark.parametrize("can_detach", [False, True])
async def test_run_that_cannot_start_is_logged_and_leaves_its_lock_to_others(lockd_server, monkeypatch, can_detach):
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", ())
    if not can_detach:
        monkeypatch.setattr(AsyncLock, "detach", Mock(side_effect=Unavailable))
    log = Mock()
    async with lockd_server.async_client() as client:
        assert await start_turn(client, "a --attempts 1", log).task != 0
        assert not await client.is_locked("a")
        assert [record.failure async for record in client.runs()] == ["not_started"]
    assert "did not run" in log.say.call_args.args[0]
