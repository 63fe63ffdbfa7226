"""Tests that the cluster knows a scheduler's jobs before they have run."""

import asyncio
from types import SimpleNamespace

import pytest

from lockd.cron import declaring
from lockd.cron.connection import Connection
from lockd.cron.crontab import CrontabJob
from lockd.cron.timetable import Timetable
from lockd_client import AsyncLockdClient
from lockd_client._schedules.cron import checked_cron
from lockd_client.clock import unix_time
from tests.cron.hosts import KEY
from tests.cron.schedulers import replace_file, unix
from tests.support.cluster import running
from tests.support.eventually import async_eventually, eventually


def loaded(names, expression="@yearly"):
    timetable, schedule = Timetable(0), checked_cron(expression, "UTC")
    jobs = [CrontabJob(name=name, line=1, schedule=schedule, command="") for name in names]
    list(timetable.replace(jobs, unix_time()))
    return timetable


@pytest.mark.slow
def test_loaded_job_is_listed_follows_an_edit_and_is_not_caught_up_on_before_it_has_run(hosts, lockd_client):
    def listed():
        return [(job.name, job.state, job.schedule, job.due_at) for job in lockd_client.periodic_jobs()]

    replace_file(hosts.crontab, "# lockd: a\n55 2 * * * echo $LOCKD_RUN_KEY >> starts\n")
    first = hosts.start()
    eventually(lambda: listed() == [("a", "not_yet_run", "55 2 * * *", unix("2024-01-02T02:55"))])
    hosts.write(a="echo $LOCKD_RUN_KEY >> starts")
    eventually(lambda: listed() == [("a", "not_yet_run", "0 4 * * *", unix(KEY))])

    assert first.stop() == 0
    hosts.reach("2024-01-01T04:05")
    hosts.start().wait_for(f"a: {KEY} is not caught up on, because the cluster has never seen this job run")
    hosts.reach("2024-01-02T04:00")
    hosts.wait_for("a: finished ")
    assert hosts.read("starts").split() == ["2024-01-02T04:00"]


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
    timetable, said = loaded(names), list[str]()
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


@pytest.mark.slow
async def test_name_outside_the_prefixes_or_beyond_runs_max_keeps_no_edit_out(tmp_path):
    auth = {"tokens": ({"name": "admin", "role": "admin"}, {"name": "ci", "role": "lock", "prefixes": ["ci/"]})}
    with running(tmp_path, 1, tls="none", auth=auth, settings={"limits": {"runs_max": 1}}) as cluster:
        async with AsyncLockdClient(endpoints=cluster.endpoints(), **cluster.secured.credentials("ci")) as client:
            assert await declaring._send(client, loaded(["ci/a"]).take_undeclared()) == {}
            problems = await declaring._send(client, loaded(["typo", "ci/a", "ci/b"], "@daily").take_undeclared())
            (job,) = await client.periodic_jobs("ci/")
    assert job.schedule == "@daily UTC"
    assert problems.keys() == {"typo", "ci/b"}
    assert "'typo' is outside the prefixes" in problems["typo"]
    assert "runs_max" in problems["ci/b"]
