"""Tests how the asyncio client lists and forgets run records, and which errors `run_once()` passes on."""

import asyncio
from functools import partial

import pytest

from lockd.machine import runs as machine_runs
from lockd_client import AlreadyDone, HoldBusy, InvalidArgument
from lockd_client._rpc import runs
from tests.support.eventually import async_eventually


@pytest.mark.slow
async def test_asyncio_client_lists_all_run_once_records_and_can_delete_only_finished_ones(lockd_server, monkeypatch):
    monkeypatch.setattr(runs, "page", partial(runs.page, limit=2))
    async with lockd_server.async_client() as client:
        for key in "abc":
            async with client.run_lock("load", key):
                with pytest.raises(HoldBusy):
                    await client.forget_run("load", key)
        assert [record.key async for record in client.runs()] == ["c", "b", "a"]
        assert [await client.forget_run("load", "b") for _ in range(2)] == [True, False]
        assert await client.run_record("load", "b") is None


@pytest.mark.slow
async def test_removing_a_periodic_job_keeps_the_record_of_its_last_successful_run(lockd_server):
    async with lockd_server.async_client() as client:
        async with client.run_lock("report", every=7 * 86_400, timezone="UTC"):
            pass
        (job,) = await client.periodic_jobs()
        assert [await client.forget_job("report") for _ in range(2)] == [True, False]
        assert await client.periodic_jobs() == ()
        assert (await client.run_record("report", job.last_success.key)).succeeded


async def test_async_run_once_job_fails_if_a_nested_job_raises_already_done(lockd_server):
    async with lockd_server.async_client() as client:

        @client.run_once("outer", key="k")
        async def work():
            for _ in range(2):
                async with client.run_lock("inner", "k"):
                    pass

        with pytest.raises(AlreadyDone):
            await work()
        assert not (await client.run_record("outer", "k")).succeeded


@pytest.mark.slow
async def test_forget_runs_removes_all_pages_of_records_under_a_prefix(lockd_server, monkeypatch):
    monkeypatch.setattr(machine_runs, "RUNS_PER_ENTRY", 2)
    async with lockd_server.async_client() as client:
        for name in "a/1", "a/2", "a/3", "a/4", "a/5", "b":
            async with client.run_lock(name, "k"):
                pass
        assert [await client.forget_runs("a/") for _ in range(2)] == [5, 0]
        with pytest.raises(InvalidArgument, match="prefix is empty"):
            await client.forget_runs("")
        assert [record.name async for record in client.runs()] == ["b"]


async def test_waiters_that_are_cancelled_after_a_failure_do_not_count_as_attempts(lockd_server):
    async with lockd_server.async_client() as client:
        starts: list[None] = []

        async def has_waiters(count):
            return (await client.get("index")).waiters_count == count

        async def is_free():
            return not (await client.get("index")).holders

        @client.run_once("index", key="k", attempts=3)
        async def build():
            starts.append(None)
            if len(starts) > 1:
                await asyncio.Event().wait()
            await async_eventually(partial(has_waiters, 9))
            raise RuntimeError

        tasks = [asyncio.ensure_future(build()) for _ in range(10)]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await async_eventually(is_free)
        assert (await client.run_record("index", "k")).attempts == len(starts)
