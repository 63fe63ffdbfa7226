"""Tests the counts in the response of ListPeriodicJobs."""

from lockd.server.run_counts import counter
from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import Node, running

HOUR_MS = 3_600_000


async def attempt(node: Node, name: str, *, succeeds: bool) -> None:
    grant = await node.lock(name, mode=pb.ONCE, key="k", period_ms=HOUR_MS)
    await node.unlock(token=grant.token, succeeded=succeeds)


async def test_jobs_have_counts_only_on_request():
    async with running() as node:
        await attempt(node, "a", succeeds=False)
        (plain,) = (await node.call("ListPeriodicJobs")).jobs
        (counted,) = (await node.call("ListPeriodicJobs", since_ms=2**64 - 1)).jobs
        assert not plain.HasField("counts")
        assert counted.counts.failed == 1
        assert counted.counts.since_unix_ms == counted.last_attempt.began_unix_ms


async def test_page_ends_early_once_its_counts_have_taken_enough_work(monkeypatch):
    monkeypatch.setattr(counter, "PAGE_WORK_MAX", 2 * counter.JOB_WORK)
    async with running() as node:
        for name in "abc":
            await attempt(node, name, succeeds=True)
        first = await node.call("ListPeriodicJobs", since_ms=HOUR_MS)
        second = await node.call("ListPeriodicJobs", since_ms=HOUR_MS, after=first.next)
        assert [(job.name, job.counts.succeeded) for job in first.jobs] == [("a", 1), ("b", 1)]
        assert [(job.name, job.counts.succeeded) for job in second.jobs] == [("c", 1)]
        assert not second.next


async def test_only_a_failed_job_whose_record_is_gone_may_run_again():
    async with running() as node:
        for name, succeeds in ("failed", False), ("forgotten", False), ("succeeded", True):
            await attempt(node, name, succeeds=succeeds)
        for name in "forgotten", "succeeded":
            await node.call("ForgetRun", name=name, key="k")
        assert [job.name for job in (await node.call("ListPeriodicJobs")).jobs if job.may_run_again] == ["forgotten"]
