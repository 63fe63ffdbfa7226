"""Tests how the asyncio client lists and forgets run records, and which errors `run_once()` passes on."""

from functools import partial

import pytest

from lockd_client import AlreadyDone, HoldBusy
from lockd_client._rpc import runs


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
