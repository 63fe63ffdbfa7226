"""Tests that the cluster's list of jobs follows the schedulers that are running."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import Mock

import pytest

from lockd.cron import declaring
from lockd.cron.crontab import parse
from lockd.cron.timetable import Timetable
from lockd_client import AsyncLockdClient, Unavailable
from lockd_client._rpc import runs
from lockd_client.clock import unix_time
from tests.cron.hosts import KEY
from tests.cron.schedulers import replace_file, unix
from tests.support.cluster import running
from tests.support.eventually import eventually
from tests.support.time_zones import time_zone

YEARLY = "0 0 1 1 *"


class Host:
    """Has the timetable and the declarer of a scheduler, which checks only when the test says so."""

    def __init__(self, client, *comments, schedule=YEARLY, zone="UTC"):
        self.said: list[str] = []
        self.connection = Mock(client=lambda: nullcontext(client))
        self._timetable = Timetable(0)
        self.check = declaring.Declarer(self._timetable, self.connection, Mock(say=self.said.append)).check
        self.load(*comments, schedule=schedule, zone=zone)

    def load(self, *comments, schedule=YEARLY, zone="UTC", days_ago=0):
        lines = [f"CRON_TZ={zone}", *(f"# lockd: {comment}\n{schedule} true" for comment in comments)]
        list(self._timetable.replace(parse("\n".join(lines).encode()).jobs, unix_time() - days_ago * 86_400))


@pytest.fixture
def client(lockd_async_client):
    return lockd_async_client


@pytest.fixture
def declared(monkeypatch):
    """Returns a list of the names of all declarations that are sent."""
    names, declare_jobs = list[str](), runs.declare_jobs

    def noting(jobs):
        names.extend(job.name for job in jobs)
        return declare_jobs(jobs)

    monkeypatch.setattr(runs, "declare_jobs", noting)
    return names


async def schedules(client):
    return {job.name: job.schedule for job in await client.periodic_jobs()}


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


@pytest.mark.slow
def test_running_scheduler_puts_back_a_job_that_was_removed_and_the_schedule_of_a_withdrawn_one(hosts, lockd_client):
    def listed():
        return [job.schedule for job in lockd_client.periodic_jobs()]

    hosts.write(a="true")
    scheduler = hosts.start()
    eventually(lambda: lockd_client.forget_job("a"))
    hosts.reach("2024-01-01T03:00:30")
    scheduler.wait_for("lockd cron: declared a again, which the cluster no longer had. To retire a job, first remove")
    assert listed() == ["0 4 * * *"]

    original, hosts.crontab = hosts.crontab, hosts.home / "edited"
    hosts.crontab.write_text(original.read_text().replace("0 4", "0 5"))
    canary = hosts.start()
    eventually(lambda: listed() == ["0 5 * * *"])
    assert canary.stop() == 0
    hosts.reach("2024-01-01T03:01:00")
    scheduler.wait_for("lockd cron: warning: for a, the cluster had the schedule '0 5 * * *' instead of '0 4 * * *'")
    assert listed() == ["0 4 * * *"]


@pytest.mark.parametrize("schedule", [YEARLY, "0 9,10 1 1 *", "0 0 1 1 " + ",".join(["*"] * 124)])
async def test_unchanged_jobs_are_not_declared_again_even_after_a_run(client, declared, schedule):
    host = Host(client, "a", "b --overdue-after 1.0004", schedule=schedule)
    await host.check()
    async with client.run_lock("a", cron=schedule, timezone="UTC"):
        await host.check()
    await host.check()
    await Host(client, "a", "b --overdue-after 1.0004", schedule=schedule).check()
    assert declared == ["a", "b"]
    assert host.said == []


async def test_edit_is_declared_without_a_warning(client, declared):
    host = Host(client, "a", "b")
    await host.check()
    for comment, allowance in (("a --overdue-after 1m", 60), ("a", 12 * 3600)):
        host.load(comment, "b")
        await host.check()
        assert (await client.periodic_jobs("a"))[0].allowance == allowance
    host.load("a", schedule="0 0 2 1 *")
    await host.check()
    assert await schedules(client) == {"a": "0 0 2 1 * UTC", "b": f"{YEARLY} UTC"}
    assert declared == ["a", "b", "a", "a", "a"]
    assert host.said == []


async def test_allowance_is_not_declared_while_the_cluster_would_ignore_it(client, declared):
    late = Host(client)
    late.load("a", days_ago=400)
    await late.check()
    await Host(client, "a --overdue-after 1m").check()
    assert declared == ["a"]


async def test_allowance_that_an_older_node_does_not_give_is_no_difference(client, declared, monkeypatch):
    job_of = runs._job_of
    monkeypatch.setattr(runs, "_job_of", lambda *arguments: replace(job_of(*arguments), allowance=0))
    host = Host(client, "a")
    await host.check()
    await host.check()
    assert declared == ["a"]


async def test_job_that_ran_with_a_period_gets_its_schedule_back(client):
    host = Host(client, "a")
    await host.check()
    async with client.run_lock("a", every=3600):
        pass
    await host.check()
    assert await schedules(client) == {"a": f"{YEARLY} UTC"}
    assert f"the schedule 'every 1h' instead of '{YEARLY} UTC'" in host.said[0]


async def test_retired_job_comes_back_only_while_a_host_has_it(client):
    first, second = Host(client, "a", "b"), Host(client, "a", "b")
    for host in (first, second):
        await host.check()
    for host, expected in ((first, {"a", "b"}), (second, {"b"})):
        host.load("b")
        assert await client.forget_job("a")
        await first.check()
        await second.check()
        assert (await schedules(client)).keys() == expected
    assert first.said == []
    (line,) = second.said
    assert line.startswith("declared a again")


@pytest.mark.parametrize(
    ("options", "schedule", "zone", "difference"),
    [
        ("", "0 0 2 1 *", "UTC", f"the schedule '0 0 2 1 * UTC' instead of '{YEARLY} UTC'"),
        ("", "0 0 1 1,12 *", "UTC", f"the schedule '0 0 1 1,12 * UTC' instead of '{YEARLY} UTC'"),
        ("", YEARLY, "Asia/Tokyo", f"the schedule '{YEARLY} Asia/Tokyo' instead of '{YEARLY} UTC'"),
        ("--overdue-after 1m", "@yearly", "UTC", f"the schedule '@yearly UTC' instead of '{YEARLY} UTC'"),
        ("--overdue-after 1m", YEARLY, "UTC", "--overdue-after 1m00s instead of 12h00m"),
    ],
)
async def test_hosts_that_disagree_each_put_their_own_back_and_warn_once(
    client, declared, options, schedule, zone, difference
):
    first = Host(client, "a", "b")
    second = Host(client, f"a {options}", f"b {options}", schedule=schedule, zone=zone)
    for host in [first, second] * 3:
        await host.check()
    assert declared == ["a", "b"] * 6
    (warning,) = first.said
    assert warning.startswith(f"warning: for a, the cluster had {difference} (and differed for 1 other job). ")
    assert len(second.said) == 1


@pytest.mark.parametrize(("schedule", "zone"), [("@yearly", "UTC"), ("0 0 1 jan *", "Etc/UTC"), (YEARLY, "")])
async def test_other_spelling_of_a_schedule_causes_no_declaration_and_one_warning(client, declared, schedule, zone):
    with time_zone("UTC"):
        first, second = Host(client, "a"), Host(client, "a", schedule=schedule, zone=zone)
        for host in [first, second] * 2:
            await host.check()
        async with client.run_lock("a", cron=schedule, timezone=zone or None):
            pass
        for host in [first, second] * 2:
            await host.check()
    assert declared == ["a"]
    (warning,) = first.said
    assert warning.startswith(f"warning: for a, the cluster had the schedule '{schedule}")
    assert second.said == []


async def test_outage_gets_one_warning_and_the_jobs_are_declared_after_it(client):
    host = Host(client, "a")
    working, host.connection.client = host.connection.client, Mock(side_effect=Unavailable("refused"))
    await host.check()
    await host.check()
    host.connection.client = working
    await host.check()
    await host.check()
    assert host.said[0].startswith("warning: cannot check its jobs, and keeps trying: No node responded")
    assert host.said[1:] == ["has now checked its jobs"]
    assert list(await schedules(client)) == ["a"]


@pytest.mark.parametrize("others", [[], ["z"]])
async def test_refused_jobs_get_one_warning_keep_no_others_out_and_are_declared_once_they_fit(
    client, lockd_client, others
):
    host = Host(client, "q/1", "q/2", "q/3", "mysql://ann:secret@db/shop", *others)
    await asyncio.to_thread(lockd_client.set_quota, prefix="q/", runs=1)
    await host.check()
    await host.check()
    assert list(await schedules(client)) == ["q/1", *others]
    await asyncio.to_thread(lockd_client.set_quota, prefix="q/", runs=3)
    await host.check()
    assert host.said[0].startswith("warning: cannot declare q/2 and 2 other jobs")
    assert "lockd quota set --prefix q/ --runs N" in host.said[0]
    assert host.said[1:] == ["has now declared 2 jobs"]


@pytest.mark.slow
async def test_name_that_is_too_long_outside_the_prefixes_or_beyond_runs_max_keeps_no_edit_out(tmp_path):
    auth = {"tokens": ({"name": "admin", "role": "admin"}, {"name": "ci", "role": "lock", "prefixes": ["ci/"]})}
    limits = {"runs_max": 1, "name_bytes": 20}
    with running(tmp_path, 1, tls="none", auth=auth, settings={"limits": limits}) as cluster:
        async with AsyncLockdClient(endpoints=cluster.endpoints(), **cluster.secured.credentials("ci")) as client:
            host = Host(client)
            names = ["ci/a"]
            for day, name in enumerate(("typo", "ci/b", "ci/" + "0" * 20), 1):
                names.append(name)
                host.load(*names, schedule=f"0 0 {day} 1 *")
                await host.check()
                assert [job.schedule for job in await client.periodic_jobs("ci/")] == [f"0 0 {day} 1 * UTC"]
    outside, full, too_long = host.said
    assert "'typo' is outside the prefixes" in outside
    assert "runs_max" in full
    assert "the limit is 20" in too_long
