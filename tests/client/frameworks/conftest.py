"""Provides real lockd nodes for the tests that run frameworks in their own processes."""

from collections.abc import Iterator

import pytest

from lockd_client import LockdClient
from tests.client.frameworks.guides import IS_FULL_SIZE
from tests.support.cluster import running


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("cluster"), 3 if IS_FULL_SIZE else 1) as cluster:
        yield ",".join(cluster.endpoints())


@pytest.fixture
def observer(endpoints: str) -> Iterator[LockdClient]:
    with LockdClient(endpoints) as client:
        yield client
