"""Provides clients of a real in-process node, whose clock stands still until a test advances it."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from lockd.testing import InProcessLockd
from lockd_client import LockdClient


@pytest.fixture
def client(lockd_client: LockdClient) -> LockdClient:
    return lockd_client


@pytest.fixture
def other(lockd_server: InProcessLockd) -> LockdClient:
    return lockd_server.client()


@pytest.fixture
def in_thread(lockd_server) -> Iterator[Callable[..., Future[Any]]]:
    """Makes each call in a new thread, so that it is a separate agent."""
    pools: list[ThreadPoolExecutor] = []

    def submit(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Future[Any]:
        pools.append(ThreadPoolExecutor(1))
        return pools[-1].submit(function, *arguments, **keywords)

    yield submit
    lockd_server.close()  # This ends the calls that are still waiting.
    for pool in pools:
        pool.shutdown()
