"""Provides a lockd node with a Redis port, a real Redis, and a skip for libraries that are not installed."""

from collections.abc import Generator, Iterator

import pytest

from tests.client.adapters.peers import Peer, redis_server
from tests.suites.redis_clients.libraries import Missing
from tests.suites.redis_clients.nodes import RedisCluster, running_with_redis


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisCluster]:
    """Starts a cluster of one node with the default settings."""
    with running_with_redis(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def one_redis() -> Iterator[Peer]:
    with redis_server() as peer:
        yield peer


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, object, object]:
    try:
        return (yield)
    except Missing as error:
        pytest.skip(f"not installed: {error}")
