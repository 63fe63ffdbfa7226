"""Tests run records and scheduled jobs over HTTP and in the metrics."""

from unittest.mock import patch

import pytest

from lockd.metrics import runs
from tests.server.modes import AUTH, OPS, TEAM
from tests.support.metrics import metrics, until
from tests.support.node import running_with_http


async def test_job_run_can_be_recorded_listed_and_deleted_over_http():
    async with running_with_http() as (_, http):
        record = {"name": "cron/backup", "key": "a/b c"}
        lock = {**record, "mode": "ONCE", "periodMs": 86_400_000}
        token = (await http.post("/v1/lock", json=lock)).json()["token"]
        run = (await http.post("/v1/unlock", json={"token": token, "succeeded": True})).json()["run"]
        done = (await http.post("/v1/lock", json=lock)).json()
        assert (done["outcome"], done["run"]) == ("DONE", run)
        assert (await http.get("/v1/runs", params=record)).json()["runs"] == [run]
        assert (await http.get("/v1/periodic-jobs")).json()["jobs"][0]["lastSuccess"] == run
        assert (await http.delete("/v1/runs", params=record)).json()["forgotten"]
        assert (await http.delete("/v1/runs?name=cron/backup&job=true")).json()["forgotten"]
        assert (await http.post("/v1/lock", json=lock)).json()["acquired"]


@pytest.mark.slow
async def test_job_metrics_over_the_series_limit_keep_the_most_overdue_jobs_the_caller_may_see():
    async with running_with_http(auth=AUTH) as (_, http):
        http.headers["Authorization"] = f"Bearer {OPS}"
        for name, period_ms in ("a", 86_400_000), ("b", 1), ("db/team/c", 1):
            await http.post("/v1/lock", json={"name": name, "mode": "ONCE", "key": "k", "periodMs": period_ms})
        with patch.object(runs, "JOBS_MAX", 1):
            found = await until(http, "lockd_periodic_jobs_overdue", 2)
            restricted = await metrics(http, {"Authorization": f"Bearer {TEAM}"})
        assert found.by("lockd_periodic_job_overdue_seconds", "name").keys() == {"b"}
        assert restricted.by("lockd_periodic_job_overdue_seconds", "name").keys() == {"db/team/c"}
        assert "lockd_run_records" not in restricted.samples


async def test_failed_job_has_metrics_at_once_even_if_others_fill_the_series_limit():
    async with running_with_http() as (_, http):
        await http.post("/v1/lock", json={"name": "a", "mode": "ONCE", "key": "k", "periodMs": 3_600_000})
        weekly = {"name": "b", "mode": "ONCE", "key": "k", "schedule": "@weekly", "dueInMs": 604_800_000}
        token = (await http.post("/v1/lock", json=weekly | {"dueUnixMs": 7_000})).json()["token"]
        await http.post("/v1/unlock", json={"token": token})
        with patch.object(runs, "JOBS_MAX", 1):
            found = await metrics(http)
        assert found.value("lockd_periodic_jobs_failed") == 1
        assert [found.value("lockd_periodic_job_failed", name=name) for name in "ab"] == [0, 1]
        assert found.value("lockd_periodic_job_next_due_timestamp_seconds", name="b") == 7
        assert (await http.delete("/v1/runs?prefix=b")).json()["count"] == 1
