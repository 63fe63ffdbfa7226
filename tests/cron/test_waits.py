"""Tests that a scheduled run waits as long as its comment says, and is never skipped in silence."""

import asyncio
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from lockd.cron.comment import parse_comment
from lockd.cron.crontab import CrontabJob
from lockd.cron.timetable import Due
from lockd.cron.turn import NOT_RUN, Services, Turn
from lockd_client import Unavailable
from lockd_client._schedules.cron import checked_cron
from lockd_client.clock import unix_time


@pytest.mark.parametrize(("can_ask", "reason"), [(True, "ada has held its lock"), (False, "its lock has ended")])
async def test_run_whose_wait_ends_is_logged_even_if_its_holder_is_unknown(
    lockd_server, monkeypatch, tmp_path, can_ask, reason
):
    monkeypatch.setenv("HOME", str(tmp_path))
    schedule = checked_cron("@daily", "UTC")
    options = parse_comment("a --wait 1", "@daily", "UTC").options
    job = CrontabJob(name="a", line=1, schedule=schedule, command="true", options=options)
    due = Due(job, schedule.next(unix_time() - 86_400))
    log = Mock()
    async with lockd_server.async_client() as client:
        assert await client.try_lock("a", ttl=600, owner="ada")
        if not can_ask:
            monkeypatch.setattr(client, "holders", Mock(side_effect=Unavailable))
        turn = Turn(due, Services(Mock(client=lambda: nullcontext(client)), Mock(), log, str))
        await asyncio.to_thread(lockd_server.until_waiting, "a")
        await lockd_server.advance_async(2)
        assert await turn.task == NOT_RUN
    assert reason in log.say.call_args.args[0]
