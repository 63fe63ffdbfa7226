"""Tests that a service says when it is stuck, and when it no longer is."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import select

from lockd.serving.metrics.calls import CallMetrics
from lockd.workflows.databases import Address
from lockd.workflows.jobs import Backlog, Database, DatabaseDown, Jobs, Submission, WorkerPool, tables
from lockd.workflows.jobs.broker import BrokerNotifier
from lockd.workflows.jobs.claims import Claim
from lockd.workflows.serving import health as health_module
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.job_api import THREADS, JobApi
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd.workflows.steps import Run, Workflow
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.workflows.jobs.empty import empty_database

pytestmark = pytest.mark.slow


@pytest.fixture
def health(jobs: Jobs) -> Iterator[ServiceHealth]:
    with ThreadPoolExecutor(1) as threads:
        yield ServiceHealth("event", jobs, lambda: "", CallMetrics(), threads, Callers())


async def is_stuck(health: ServiceHealth) -> bool:
    await health.refresh()
    found = b"lockd_workflow_stuck 1.0" in health.text("", "")[0]
    assert bool(health.ready()["database"]) == found
    return found


async def test_service_is_stuck_while_a_transaction_blocks_submissions(
    health: ServiceHealth, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Database(address)) as other, other.writing() as connection:
        connection.execute(select(tables.schema).with_for_update())
        monkeypatch.setattr(health_module, "STUCK_AFTER_S", 0.2)
        assert await is_stuck(health)
        assert "locked by another transaction" in health.problem
    monkeypatch.setattr(health_module, "STUCK_AFTER_S", TIMEOUT_S)
    await health.refresh()  # This ends the check that was blocked.
    assert not await is_stuck(health)


async def test_service_is_stuck_while_a_table_is_missing(health: ServiceHealth, jobs: Jobs) -> None:
    with jobs.database.writing() as connection:
        tables.jobs.drop(connection)
    assert await is_stuck(health)
    with jobs.database.writing() as connection:
        tables.jobs.create(connection)
    assert not await is_stuck(health)


async def test_service_is_not_stuck_while_requests_occupy_all_its_threads(local_jobs: Jobs) -> None:
    done = threading.Event()
    with closing(JobApi(local_jobs)) as api:
        health = ServiceHealth("event", local_jobs, lambda: "", CallMetrics(), api.health_thread, Callers())
        requests = asyncio.gather(*(api.run(done.wait) for _ in range(THREADS)))
        await asyncio.sleep(0)  # The requests reach their threads first.
        try:
            assert not await is_stuck(health)
        finally:
            done.set()
            await requests


def test_read_only_postgresql_is_an_outage(postgresql: str) -> None:
    with empty_database(postgresql) as uri, closing(Database(uri)) as database:
        with database.writing() as connection:
            connection.exec_driver_sql("ALTER DATABASE jobs SET default_transaction_read_only = on")
        database.close()
        with pytest.raises(DatabaseDown, match="is read-only"):
            Jobs(database).check_writable()


def test_read_only_mysql_is_an_outage(mysql8: Address) -> None:
    with empty_database(mysql8.uri) as uri, closing(Database(uri)) as database, database.reading() as connection:
        connection.exec_driver_sql("SET GLOBAL super_read_only = ON")
        try:
            with pytest.raises(DatabaseDown, match="is read-only"):
                Jobs(database).check_writable()
        finally:
            connection.exec_driver_sql("SET GLOBAL read_only = OFF")


def fail(*_: object, **_options: object) -> None:
    raise DatabaseDown("the disk is full")


def test_idle_pool_recovers_without_a_job(serve: Callable[..., WorkerPool]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Backlog, "read", fail)
        workers = serve()
        eventually(lambda: workers.problem)
    eventually(lambda: not workers.problem)


@pytest.mark.parametrize("method", ["take", "write"])
def test_pool_is_stuck_until_its_job_runs(serve: Callable[..., WorkerPool], local_jobs: Jobs, method: str) -> None:
    started = threading.Event()
    problems: list[str] = []

    def work(run: Run) -> None:
        started.set()
        run.pause(10 * TIMEOUT_S)

    def record_and_fail(*_: object, **_options: object) -> None:
        problems.append(workers.problem)
        fail()

    workers = serve(work)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Claim, method, record_and_fail)
        local_jobs.submit("handover", Submission({}))
        eventually(lambda: len(problems) > 1)
    assert problems[:2] == ["", "the disk is full"]
    assert started.wait(TIMEOUT_S)
    eventually(lambda: not workers.problem)


def test_pool_recovers_when_the_job_that_could_not_start_is_cancelled(
    serve: Callable[..., WorkerPool], local_jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Claim, "take", fail)
    workers = serve()
    local_jobs.submit("handover", Submission({}, id="a"))
    eventually(lambda: workers.problem)
    local_jobs.cancel("handover", "a")
    eventually(lambda: not workers.problem)


@pytest.mark.usefixtures("impatient_clients", "prompt_workers")
def test_service_with_a_broker_is_stuck_while_lockd_is_down(local_jobs: Jobs, cluster: Cluster) -> None:
    lockd = LockdSettings(endpoints=tuple(cluster.endpoints()))
    common = CommonSettings(jobs_uri="", broker_uri="memory://", lockd=lockd)
    notifier = BrokerNotifier(local_jobs, Workflow("handover", ()), common, prepare_report=lambda _job, report: report)
    local_jobs.submit("handover", Submission({}))

    try:
        with cluster.paused(1):
            notifier.start()
            eventually(lambda: "lockd does not answer" in notifier.problem)
        eventually(lambda: not notifier.problem)
    finally:
        notifier.stop()
