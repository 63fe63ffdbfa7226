"""Tests that the scheduler reads the records of all its jobs, and with few calls."""

from unittest.mock import Mock

import pytest

from lockd.cron.connection import known_jobs
from lockd_client import AsyncLockdClient, InvalidArgument, PermissionDenied
from lockd_client._arguments import build
from lockd_client._rpc import runs
from tests.support.cluster import running

TOKENS = {"tokens": ({"name": "admin", "role": "admin"}, {"name": "ci", "role": "lock", "prefixes": ["ci/", "qa/"]})}


def record(client, names):
    for name in names:
        client.run_once(name, cron="@daily")(lambda: None)()


async def found(client, names):
    return sorted(job.name for job in await known_jobs(client, names))


@pytest.mark.parametrize("page", [1, 2, 100])
async def test_exactly_the_named_jobs_are_found_however_the_pages_end(lockd_server, monkeypatch, page):
    monkeypatch.setattr(runs, "NAMED_PAGE", page)
    own = ["a", "a/1", "a/10", "a/2", "ab", "b/3", "z", "é"]
    record(lockd_server.client(), [*own, "0", "a/", "a/11", "b/1", "b/2", "b/30", "zz"])
    assert await found(lockd_server.async_client(), [*reversed(own), "a/0", "new/longest", "ü"]) == own


async def test_jobs_are_read_together_and_those_of_others_are_skipped(lockd_server, monkeypatch):
    monkeypatch.setattr(runs, "NAMED_PAGE", 10)
    own = [f"{folder}/{number}" for folder in "az" for number in range(10)]
    record(lockd_server.client(), [*own, *(f"other/{number}" for number in range(50))])
    requests = Mock(wraps=build)
    monkeypatch.setattr(runs, "build", requests)
    assert await found(lockd_server.async_client(), own) == own
    assert requests.call_count == 3  # One is for the longest name.


@pytest.mark.slow
async def test_limited_token_finds_its_jobs_and_names_that_cannot_be_used_are_refused(tmp_path):
    own = ["ci/a", "ci/b", "ci/longest", "qa/a", "qa/b"]
    with running(tmp_path, 1, tls="none", auth=TOKENS, settings={"limits": {"name_bytes": 20}}) as cluster:
        with cluster.client() as admin:
            record(admin, [*own, "other"])
        async with AsyncLockdClient(endpoints=cluster.endpoints(), **cluster.secured.credentials("ci")) as client:
            assert await found(client, own) == own
            with pytest.raises(PermissionDenied, match="'other' is outside the prefixes"):
                await known_jobs(client, [*own, "other"])
            with pytest.raises(InvalidArgument, match="the limit is 20"):
                await known_jobs(client, [*own, "ci/" + "z" * 18])
