"""Fixtures for eHive pipelines on SQLite and on MariaDB, and for an event service and its workers."""

# ruff: noqa: F811  # Fixtures are imported, and then named as arguments.

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from lockd.workflows.event import Events, Settings, build_workflow, polling, tracking
from lockd.workflows.jobs import Database, Jobs, WorkerPool
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd_client import LockdClient
from tests.workflows.event.hives import Hive, write_lookups
from tests.workflows.jobs.speed import prompt_workers, statements_compiled_once, tmp_path  # noqa: F401  # fixtures


@pytest.fixture
def hive(tmp_path: Path) -> Hive:
    """Creates an empty eHive pipeline in SQLite."""
    path = tmp_path / "hive.sqlite"
    path.touch()
    return Hive(Address.of(f"sqlite:///{path}"))


@pytest.fixture(params=["sqlite", "mariadb"])
def either_hive(request, new_name):
    if request.param == "sqlite":
        return request.getfixturevalue("hive")
    address = request.getfixturevalue("mariadb").with_name(new_name())
    with connected(address.location, write=True) as connection:
        connection.execute(text(f"CREATE DATABASE {address.name} CHARACTER SET latin1"))
    return Hive(address)


@pytest.fixture
def settings(tmp_path: Path, hive: Hive) -> Settings:
    return write_lookups(tmp_path, hive)


@pytest.fixture
def jobs(tmp_path: Path) -> Iterator[Jobs]:
    database = Database(f"sqlite:///{tmp_path}/jobs.db")
    yield Jobs(database)
    database.close()


@pytest.fixture
def events(settings: Settings, jobs: Jobs, lockd_client: LockdClient) -> Events:
    return Events(settings, jobs, lockd_client)


@pytest.fixture
def serve(jobs: Jobs, lockd_client: LockdClient, monkeypatch, prompt_workers) -> Iterator[Callable[..., WorkerPool]]:
    """Yields a function that starts a worker pool for an event service. eHive is polled at short intervals."""
    for name in ("POLL_MIN_S", "POLL_MAX_S", "RECHECK_S"):
        monkeypatch.setattr(tracking, name, 0.05)
    for name in ("REST_MAX_S", "HALT_CHECK_S"):
        monkeypatch.setattr(polling, name, 0.02)
    started: list[WorkerPool] = []

    def start(events: Events, **settings: Any) -> WorkerPool:
        common = CommonSettings(jobs_uri="", lockd=LockdSettings(endpoints=tuple(lockd_client.endpoints)), **settings)
        workers = WorkerPool(jobs, build_workflow(events), common, prepare_report=lambda _job, report: report)
        workers.start()
        started.append(workers)
        return workers

    yield start
    for workers in started:
        workers.stop()
