"""Fixtures for eHive pipelines on SQLite and on MariaDB, and for an event service that uses them."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from lockd.workflows.event import Events, Settings
from lockd.workflows.jobs import Database, Jobs
from lockd_client import LockdClient
from tests.workflows.event.hives import Hive, write_lookups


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
