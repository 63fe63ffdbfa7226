"""Tests how the asyncio client lists and forgets run records, and which errors `run_once()` passes on."""

from functools import partial

import pytest

from lockd_client import AlreadyDone, HoldBusy
from lockd_client._rpc import runs


async def test_runs_are_listed_across_pages_and_can_be_forgotten_only_after_they_end(lockd_server, monkeypatch):
    monkeypatch.setattr(runs, "page", partial(runs.page, limit=2))
    async with lockd_server.async_client() as client:
        for key in "abc":
            async with client.run_lock("load", key):
                with pytest.raises(HoldBusy):
                    await client.forget_run("load", key)
        assert [record.key async for record in client.runs()] == ["c", "b", "a"]
        assert [await client.forget_run("load", "b") for _ in range(2)] == [True, False]
        assert await client.run_record("load", "b") is None


async def test_forgotten_job_keeps_its_run_record(lockd_server):
    async with lockd_server.async_client() as client:
        async with client.run_lock("report", every=7 * 86_400, timezone="UTC"):
            pass
        (job,) = await client.periodic_jobs()
        assert [await client.forget_job("report") for _ in range(2)] == [True, False]
        assert await client.periodic_jobs() == ()
        assert (await client.run_record("report", job.last_success.key)).succeeded


async def test_already_done_from_inside_the_coroutine_is_a_failure(lockd_server):
    async with lockd_server.async_client() as client:

        @client.run_once("outer", key="k")
        async def work():
            for _ in range(2):
                async with client.run_lock("inner", "k"):
                    pass

        with pytest.raises(AlreadyDone):
            await work()
        assert not (await client.run_record("outer", "k")).succeeded
