"""Tests that when a worker is killed, another one resumes after the last finished step."""

import os
import signal
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from lockd.testing import InProcessLockd
from lockd.workflows.jobs import Job, Jobs, State, Submission
from lockd.workflows.reports import Reports
from lockd.workflows.settings import CommonSettings
from lockd.workflows.worker_main import workers_of_service
from lockd_client import LockdClient
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.proxy import Proxy
from tests.workflows import short_ttl
from tests.workflows.jobs.processes import Program
from tests.workflows.jobs.program import workflow
from tests.workflows.rabbitmq import MISSING, RabbitMQ, is_installed


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQ]:
    if not is_installed():
        pytest.skip(MISSING)
    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as broker:
        yield broker


@pytest.fixture
def settings(cluster: Cluster, tmp_path: Path) -> dict[str, Any]:
    return {
        "jobs_uri": f"sqlite:///{tmp_path}/jobs.db",
        "lockd_endpoints": cluster.endpoints(),
        "notes": f"{tmp_path}/notes",
    }


@pytest.fixture
def on_manual_clock(settings: dict[str, Any], lockd_server: InProcessLockd) -> None:
    """Points the workers at a node whose leases end only when the test says so."""
    settings["lockd_endpoints"] = [lockd_server.endpoint]


def acts(settings: dict[str, Any], id: str = "a") -> list[str]:
    path = Path(settings["notes"])
    lines = path.read_text().splitlines() if path.exists() else []
    return [line.split()[1] for line in lines if line.split()[0] == id]


def has_succeeded(jobs: Jobs, id: str = "a") -> Job | None:
    job = jobs.get("handover", id)
    assert job.state is not State.FAILED, job.message
    return job if job.state is State.SUCCEEDED else None


@pytest.mark.slow
@pytest.mark.usefixtures("on_manual_clock")
def test_killed_workflow_service_resumes_its_job_at_the_interrupted_step_after_a_restart(
    local_jobs: Jobs, settings: dict[str, Any], lockd_server: InProcessLockd, tmp_path: Path
) -> None:
    client = lockd_server.client()
    with Program(tmp_path, "service", settings) as service:
        local_jobs.submit("handover", Submission({"stays": True}, id="a"))
        eventually(lambda: local_jobs.get("handover", "a").memory)
        assert list(client.list())
        service.end()
        lockd_server.advance(short_ttl.TTL_S)
        assert not list(client.list())
        service.start()
        eventually(lambda: has_succeeded(local_jobs))
        assert service.end(signal.SIGTERM) == 0
    assert acts(settings) == ["first", "second", "second", "third"]
    assert not list(client.list())
    reports = [report.message for report in local_jobs.reports("handover", "a")]
    assert sum(message.startswith("Interrupted, because its worker was killed") for message in reports) == 1


@pytest.mark.slow
def test_paused_worker_cannot_change_a_job_that_another_took_over(
    local_jobs: Jobs, settings: dict[str, Any], client: LockdClient, tmp_path: Path
) -> None:
    with Program(tmp_path, "service", settings) as late, Program(tmp_path, "service", settings) as other:
        local_jobs.submit("handover", Submission({"stays": True}, id="a"))
        eventually(lambda: local_jobs.get("handover", "a").memory)
        holder = next(
            program for program in (late, other) if f" {program.pid}\n" in Path(settings["notes"]).read_text()
        )
        with holder.paused():
            eventually(lambda: has_succeeded(local_jobs))
            job = local_jobs.get("handover", "a")
        eventually(lambda: "job interrupted" in holder.log.read_text())
        assert local_jobs.get("handover", "a") == job
    assert acts(settings) == ["first", "second", "second", "third"]


@pytest.mark.slow
def test_worker_on_a_local_job_database_runs_jobs_without_a_message_broker(
    local_jobs: Jobs, settings: dict[str, Any], tmp_path: Path
) -> None:
    with Program(tmp_path, "worker", settings) as worker:
        local_jobs.submit("handover", Submission({}, id="a"))
        eventually(lambda: has_succeeded(local_jobs))
        assert worker.end(signal.SIGTERM) == 0


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
def test_worker_stops_if_a_background_thread_receives_the_signal(local_jobs, settings, tmp_path, number):
    """Any thread may receive a signal that was sent while the process was suspended."""
    with Program(tmp_path, "worker", settings) as worker:
        local_jobs.submit("handover", Submission({"stays": True, "signal": number.name}, id="a"))
        assert worker.wait() == 0
    assert local_jobs.get("handover", "a").state is State.QUEUED


@pytest.mark.slow
@pytest.mark.linux
def test_celery_worker_still_logs_after_a_restart_by_sighup(
    local_jobs: Jobs, settings: dict[str, Any], tmp_path: Path
) -> None:
    def handles_sighup() -> bool:
        caught = Path(f"/proc/{worker.pid}/status").read_text().partition("SigCgt:")[2].split()[0]
        return bool(int(caught, 16) >> (signal.SIGHUP - 1) & 1)

    with Program(tmp_path, "worker", settings | {"broker_uri": "memory://"}) as worker:
        eventually(handles_sighup)
        os.kill(worker.pid, signal.SIGHUP)
        eventually(lambda: worker.log.read_text().count("program started") == 2)


@pytest.mark.needs("RabbitMQ")
def test_celery_workers_are_woken_and_take_over_from_one_that_was_killed(
    local_jobs: Jobs, settings: dict[str, Any], client: LockdClient, tmp_path: Path, broker: RabbitMQ
) -> None:
    settings |= {"broker_uri": broker.url}
    with Program(tmp_path, "service", settings), Program(tmp_path, "worker", settings) as worker:
        local_jobs.submit("handover", Submission({"stays": True}, id="a"))
        eventually(lambda: local_jobs.get("handover", "a").memory)
        with Program(tmp_path, "worker", settings) as other:
            worker.end()
            eventually(lambda: has_succeeded(local_jobs))
            assert other.end(signal.SIGTERM) == 0
    assert acts(settings) == ["first", "second", "second", "third"]
    eventually(lambda: not list(client.list()))


@pytest.mark.needs("RabbitMQ")
def test_stopped_celery_worker_requeues_its_job_and_releases_its_locks(
    local_jobs: Jobs, settings: dict[str, Any], client: LockdClient, tmp_path: Path, broker: RabbitMQ
) -> None:
    settings |= {"broker_uri": broker.url}
    with Program(tmp_path, "service", settings), Program(tmp_path, "worker", settings) as worker:
        local_jobs.submit("handover", Submission({"stays": True}, id="a"))
        eventually(lambda: local_jobs.get("handover", "a").memory)
        assert worker.end(signal.SIGTERM) == 0
        assert local_jobs.get("handover", "a").state is State.QUEUED
        assert not list(client.list())
        with Program(tmp_path, "worker", settings):
            eventually(lambda: has_succeeded(local_jobs))


@pytest.mark.needs("RabbitMQ")
def test_worker_finds_a_job_without_a_broker_message(
    local_jobs: Jobs, settings: dict[str, Any], tmp_path: Path, broker: RabbitMQ
) -> None:
    """The job is submitted without a message to the broker."""
    with Program(tmp_path, "worker", settings | {"broker_uri": broker.url}):
        local_jobs.submit("handover", Submission({}, id="a"))
        eventually(lambda: has_succeeded(local_jobs))


@pytest.mark.needs("RabbitMQ")
def test_broker_message_makes_a_worker_start_a_job_before_its_next_poll(
    local_jobs: Jobs, settings: dict[str, Any], tmp_path: Path, broker: RabbitMQ, cluster: Cluster
) -> None:
    """The worker polls only once an hour, so nothing else can start the jobs."""
    common = CommonSettings.of(settings | {"broker_uri": broker.url}, tmp_path)
    flow = workflow(tmp_path / "notes")
    announcer = workers_of_service(local_jobs, flow, common, Reports(local_jobs.database, common))
    announcer.start()
    with Program(tmp_path, "worker", settings | {"search_interval": 3600, "broker_uri": broker.url}):
        for number in range(4):
            local_jobs.submit("handover", Submission({}, id=f"{number}"))
            eventually(partial(has_succeeded, local_jobs, f"{number}"))
    assert announcer.problem == ""
    assert announcer.stop()


@pytest.mark.needs("RabbitMQ")
@pytest.mark.skipif(not is_installed(), reason=MISSING)
@pytest.mark.parametrize("fault", ["silence", "alarm"])
def test_celery_worker_requeues_its_job_and_exits_while_rabbitmq_does_not_answer(
    local_jobs: Jobs, settings: dict[str, Any], client: LockdClient, tmp_path: Path, fault: str
) -> None:
    connected = threading.Event()

    def notice_first_event(request: bytes) -> None:
        if b"worker.online" in request:
            connected.set()

    limit = "disk_free_limit.absolute = 1000000GB" if fault == "alarm" else ""
    with RabbitMQ(tmp_path / "rabbitmq", limit) as broker, Proxy(broker.port) as proxy:
        proxy.before_request = notice_first_event
        with Program(tmp_path, "worker", settings | {"broker_uri": f"amqp://{proxy.endpoint}//"}) as worker:
            local_jobs.submit("handover", Submission({"stays": True}, id="a"))
            eventually(lambda: local_jobs.get("handover", "a").memory)
            eventually(connected.is_set)
            if fault == "silence":
                proxy.drop_replies()
            assert worker.end(signal.SIGTERM) == 0

    assert "exiting without waiting for RabbitMQ" in worker.log.read_text()
    assert local_jobs.get("handover", "a").state is State.QUEUED
    assert not list(client.list())
