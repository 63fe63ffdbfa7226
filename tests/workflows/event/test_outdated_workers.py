"""Tests what becomes of a job whose process is missing from the lookup files of a worker or of the service."""

import json
from dataclasses import replace

import pytest

from lockd.workflows import worker_main
from lockd.workflows.event import Events, Settings, build_workflow
from lockd.workflows.jobs import State, WorkerPool
from lockd.workflows.jobs.backlog import Entry
from lockd.workflows.reports import Reports
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Place
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def knowing(tmp_path, jobs, lockd_client):
    """Returns a function that makes a service with these processes, each run by the event of the same name."""

    def make(*names):
        (tmp_path / "types.json").write_text(json.dumps({name: [name] for name in names}))
        (tmp_path / "commands.json").write_text(json.dumps({name: {"command": ["true"]} for name in names}))
        values = {"event_lookup": tmp_path / "types.json", "process_lookup": tmp_path / "commands.json"}
        return Events(Settings.of(values), jobs, lockd_client)

    return make


def submit(events, *types):
    for type in types:
        events.submit({"type": type, "genome": "danio_rerio"})


def job_of(jobs, process):
    return jobs.list(labels={"process": process}).jobs[0]


def test_worker_leaves_the_job_of_an_unknown_process_to_the_service(knowing, jobs, serve, monkeypatch):
    def run_the_known_job(workers):
        workers.start()
        eventually(lambda: job_of(jobs, "dump").state is State.SUCCEEDED)
        return workers.stop()

    service = knowing("dump", "index")
    submit(service, "index", "dump")
    monkeypatch.setattr(worker_main, "_run_until_signal", run_the_known_job)
    worker_main.run_worker(jobs, build_workflow(knowing("dump")), CommonSettings(jobs_uri=""))
    left = job_of(jobs, "index")
    assert left.state is State.QUEUED
    assert "the process index is no longer in the process lookup file" in service.get("index", left.spec["job"]).message
    serve(service)
    eventually(lambda: job_of(jobs, "index").state is State.SUCCEEDED)


def test_workers_with_different_obstacles_warn_once_each(knowing, jobs):
    def worker(obstacle):
        workflow = replace(build_workflow(service), place_of=lambda *_: Place(obstacle=obstacle))
        common = CommonSettings(jobs_uri="")
        return WorkerPool(jobs, workflow, common, prepare_report=lambda _job, report: report, takes=Entry.is_runnable)

    service = knowing("dump")
    submit(service, "dump")
    workers = [worker("one reason"), worker("another reason")]
    for each in workers * 3:
        each._search()
    for each in workers:
        each.stop()
    assert sum("left it to others" in each.message for each in jobs.reports("event", job_of(jobs, "dump").id)) == 2


@pytest.mark.parametrize("broker", ["", "memory://"])
def test_service_fails_the_job_of_a_process_that_it_has_dropped(knowing, jobs, broker):
    submit(knowing("dump", "index"), "dump", "index")
    common = CommonSettings(jobs_uri="", broker_uri=broker)
    workers = worker_main.workers_of_service(
        jobs, build_workflow(knowing("dump")), common, Reports(jobs.database, common)
    )
    workers.start()
    eventually(lambda: job_of(jobs, "index").state is State.FAILED)
    assert workers.stop()
    assert "the process index is no longer in the process lookup file" in job_of(jobs, "index").message
    if broker:
        assert job_of(jobs, "dump").revision == 1
