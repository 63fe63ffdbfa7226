"""Provides a Celery application with an in-memory broker, and a lockd node in this process."""

from collections.abc import Iterator

import pytest
from celery.app import trace

from lockd.testing import InProcessLockd
from lockd_client import LockdClient
from lockd_client.celery import _background, get_client
from tests.client.frameworks.celery_in_process.broker import Broker


@pytest.fixture(scope="module")
def server() -> Iterator[InProcessLockd]:
    trace._install_stack_protection()  # as a worker does
    with InProcessLockd() as server:
        yield server


@pytest.fixture
def other(server: InProcessLockd) -> Iterator[LockdClient]:
    with server.client() as client:
        yield client


@pytest.fixture
def broker(server: InProcessLockd, other: LockdClient) -> Iterator[Broker]:
    broker = Broker(server.endpoint)
    yield broker
    _background.drain()
    get_client(broker.app).close()
    broker.connection.release()
    broker.app.close()
    assert list(other.list()) == []
