"""Provides the databases for the fence tests, each started when a test first needs it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import databases
from tests.support.isolation.sharing import shared


@pytest.fixture(scope="session")
@shared
def postgresql() -> Iterator[str]:
    with databases.postgresql() as url:
        yield url


@pytest.fixture(scope="session")
@shared
def mariadb() -> Iterator[str]:
    with databases.mariadb() as url:
        yield url


@pytest.fixture
def sqlite(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/guarded.db"


@pytest.fixture(params=["postgresql", "mariadb"])
def server(request: pytest.FixtureRequest) -> str:
    """Returns the URL of a database server that supports concurrent writers."""
    url: str = request.getfixturevalue(request.param)
    return url


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def database(request: pytest.FixtureRequest) -> str:
    """Returns the URL of each supported database in turn."""
    url: str = request.getfixturevalue(request.param)
    return url
