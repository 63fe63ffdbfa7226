"""Provides clients and servers that are closed after each test, and a clock that stands still."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

from tests.client.grpc_layer.clients import GrpcioClient, LayerClient
from tests.client.grpc_layer.clock import ManualClock
from tests.client.grpc_layer.scripted_server import ScriptedServer


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    return ManualClock(monkeypatch)


@pytest.fixture
def closed_later(clock: ManualClock) -> Iterator[Callable[[Any], Any]]:
    """Returns a function that returns its argument, and closes it after the test."""
    with ExitStack() as stack:
        yield lambda resource: stack.enter_context(closing(resource))


@pytest.fixture
def server(closed_later):
    return closed_later(ScriptedServer())


@pytest.fixture
def client(closed_later, server):
    return closed_later(LayerClient(server.endpoint))


@pytest.fixture(params=[LayerClient, GrpcioClient], ids=["layer", "grpcio"])
def connect(request: pytest.FixtureRequest, closed_later) -> Callable[[Any], Any]:
    """Runs a test with each of the two clients. It returns a function that creates that client for a server."""
    return lambda server: closed_later(request.param(server.endpoint))
