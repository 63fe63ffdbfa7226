"""Tests an outage of the job database while jobs are running."""

import threading
from dataclasses import replace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.jobs import Database, DatabaseDown, Jobs, State, Submission, WorkerPool
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd.workflows.steps import Run, Step, Workflow
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.proxy import Proxy
from tests.workflows.jobs.empty import empty_database


def test_a_job_waits_until_its_database_is_back(mariadb: Address, cluster: Cluster, prompt_workers: None) -> None:
    reached, goes_on = threading.Event(), threading.Event()
    acts: list[str] = []

    def act(run: Run) -> None:
        acts.append(run.job_id)
        run.lock(exclusive=["db/target"])
        reached.set()
        goes_on.wait(TIMEOUT_S)
        run.remember(copied=True)
        run.report("copied")

    with Proxy(mariadb.port) as proxy, empty_database(replace(mariadb, port=proxy.port).uri) as address:
        database = Database(address)
        jobs = Jobs(database)
        common = CommonSettings(jobs_uri="", lockd=LockdSettings(endpoints=tuple(cluster.endpoints())))
        workers = WorkerPool(
            jobs, Workflow("handover", (Step("act", act),)), common, prepare_report=lambda _job, report: report
        )
        workers.start()
        jobs.submit("handover", Submission({}, id="a"))
        assert reached.wait(TIMEOUT_S)
        proxy.refuse()
        goes_on.set()
        with pytest.raises(DatabaseDown, match="does not answer|was lost") as caught:
            jobs.get("handover", "a")
        assert mariadb.password not in str(caught.value)
        eventually(lambda: "does not answer" in workers.problem)
        proxy.resume()
        eventually(lambda: jobs.get("handover", "a").state is State.SUCCEEDED)
        assert [report.message for report in jobs.reports("handover", "a")] == ["copied"]
        assert acts == ["a"]
        eventually(lambda: not workers.problem)
        assert workers.stop()
        database.close()
