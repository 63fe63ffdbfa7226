"""Fixtures for job databases, each started on first use, and for workers that use a real lockd node."""

# ruff: noqa: F811  # Fixtures are imported, and then named as arguments.

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.jobs import Database, Jobs, WorkerPool
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd.workflows.steps import Run, Step, Workflow
from lockd_client import LockdClient
from tests.support import databases
from tests.support.cluster import Cluster, running
from tests.support.isolation.sharing import shared
from tests.workflows.jobs.empty import empty_database
from tests.workflows.jobs.speed import prompt_workers, statements_compiled_once, tmp_path  # noqa: F401  # fixtures


@pytest.fixture(scope="session")
@shared
def postgresql() -> Iterator[str]:
    with databases.postgresql() as url:
        yield url


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def address(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Yields the URI of an empty database."""
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/jobs.db"
        return
    found = request.getfixturevalue(request.param)
    with empty_database(found.uri if isinstance(found, Address) else found) as made:
        yield made


@pytest.fixture
def jobs(address: str) -> Iterator[Jobs]:
    database = Database(address)
    yield Jobs(database)
    database.close()


@pytest.fixture
def local_jobs(tmp_path: Path) -> Iterator[Jobs]:
    """Yields a job store in SQLite."""
    database = Database(f"sqlite:///{tmp_path}/jobs.db")
    yield Jobs(database)
    database.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Starts a cluster with one node."""
    with running(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[LockdClient]:
    with cluster.client() as client:
        yield client


@pytest.fixture
def serve(local_jobs: Jobs, cluster: Cluster, prompt_workers: None) -> Iterator[Callable[..., WorkerPool]]:
    """Yields a function that starts workers for the jobs in SQLite, given some steps or a workflow."""
    started: list[WorkerPool] = []

    def start(*steps: Callable[[Run], None], workflow: Workflow | None = None, **settings: Any) -> WorkerPool:
        made = workflow or Workflow("handover", tuple(Step(step.__name__, step) for step in steps))
        lockd = LockdSettings(endpoints=tuple(cluster.endpoints()))
        common = CommonSettings(**{"jobs_uri": "", "lockd": lockd, **settings})
        workers = WorkerPool(local_jobs, made, common, prepare_report=lambda _job, report: report)
        workers.start()
        started.append(workers)
        return workers

    yield start
    for workers in started:
        workers.stop()


@pytest.fixture
def impatient_clients(stall_free_clock: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives the clients of new workers a short timeout, for a test in which lockd is down."""
    monkeypatch.setattr(LockdSettings, "client", lambda settings: LockdClient(**settings.client_kwargs(), timeout=1))
