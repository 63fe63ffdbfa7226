"""Tests that the cluster knows a scheduler's jobs before they have run."""

import asyncio
from types import SimpleNamespace

import pytest

from lockd.cron import declaring
from lockd.cron.connection import Connection
from lockd.cron.crontab import CrontabJob
from lockd.cron.timetable import Timetable
from lockd_client._schedules.cron import checked_cron
from lockd_client.clock import unix_time
from tests.cron.hosts import KEY
from tests.cron.schedulers import replace_file, unix
from tests.support.eventually import async_eventually, eventually


@pytest.mark.slow
def test_loaded_job_is_listed_follows_an_edit_and_is_caught_up_on_only_from_its_first_time(hosts, lockd_client):
    def listed():
        return [(job.name, job.state, job.schedule, job.due_at) for job in lockd_client.periodic_jobs()]

    replace_file(hosts.crontab, "# lockd: a\n55 2 * * * echo $LOCKD_RUN_KEY >> starts\n")
    first = hosts.start()
    eventually(lambda: listed() == [("a", "not_yet_run", "55 2 * * *", unix("2024-01-02T02:55"))])
    second = hosts.start()
    second.wait_for("a: 2024-01-01T02:55 is not caught up on, because the job was not expected to run then")
    hosts.write(a="echo $LOCKD_RUN_KEY >> starts")
    eventually(lambda: listed() == [("a", "not_yet_run", "0 4 * * *", unix(KEY))])

    assert first.stop() == 0
    assert second.stop() == 0
    hosts.reach("2024-01-01T04:05")
    hosts.start().wait_for(f"a: finished {KEY}")
    assert hosts.read("starts").split() == [KEY]


@pytest.mark.slow
def test_run_by_hand_works_during_a_pause_and_says_so(hosts, lockd_client):
    hosts.write(a="true")
    hosts.start()
    eventually(lambda: lockd_client.pause_job("a", 3_600, reason="repairs"))
    by_hand = hosts.start("--run", "a", is_awaited=False)
    by_hand.wait_for("a: runs as you asked, although the job is paused until ")
    by_hand.wait_for("a: finished ")
    (job,) = lockd_client.periodic_jobs()
    assert job.paused
    assert job.last_success


async def test_refused_jobs_get_one_warning_keep_no_others_out_and_are_declared_once_they_fit(
    lockd_server, lockd_client, monkeypatch
):
    monkeypatch.setenv("LOCKD_ENDPOINTS", lockd_server.endpoint)
    monkeypatch.setattr(declaring, "RETRY_S", 0)
    names = ["q/1", "q/2", "q/3", "mysql://ann:secret@db/shop", "z"]
    timetable, said = Timetable(0), list[str]()
    schedule = checked_cron("@yearly", "UTC")
    list(
        timetable.replace([CrontabJob(name=name, line=1, schedule=schedule, command="") for name in names], unix_time())
    )
    list(timetable.catch_up(names, [], unix_time()))
    declarer = declaring.Declarer(timetable, Connection(dict), SimpleNamespace(say=said.append))  # type: ignore[arg-type]

    def lines_after_polling():
        declarer.poll()
        return len(said)

    await asyncio.to_thread(lockd_client.set_quota, prefix="q/", runs=1)
    await async_eventually(lines_after_polling)
    assert [job.name for job in await asyncio.to_thread(lockd_client.periodic_jobs)] == ["q/1", "z"]
    await asyncio.to_thread(lockd_client.set_quota, prefix="q/", runs=3)
    await async_eventually(lambda: lines_after_polling() > 1)
    assert said[0].startswith("warning: cannot declare q/2 and 2 other jobs")
    assert "lockd quota set --prefix q/ --runs N" in said[0]
    assert said[1].startswith("has now declared ")
