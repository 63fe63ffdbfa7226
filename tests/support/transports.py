"""A pytest plugin that runs the asyncio tests of the client on both of its transports.

The client uses threads by default, and grpc.aio if gRPC's fork support is off. The gate runs the default. A test that
concerns only one transport chooses it with the fixture `on_threads` or `on_grpc_aio`.
"""

import inspect
from functools import cache

import pytest

from lockd_client._rpc import channels

FOLDERS = ("tests/client/", "tests/testing/")
TRANSPORTS = ["threads", pytest.param("grpc.aio", marks=pytest.mark.long("repeats an asyncio test on grpc.aio"))]


def uses_asyncio(metafunc: pytest.Metafunc) -> bool:
    """Returns whether a test, or a fixture in its own file, mentions anything asynchronous."""
    fixtures = [vars(metafunc.module).get(name) for name in metafunc.fixturenames]
    functions = [metafunc.function, *(each for each in fixtures if hasattr(each, "__wrapped__"))]
    return any(_mentions_async(inspect.unwrap(function)) for function in functions)


@cache
def _mentions_async(function) -> bool:
    return "async" in inspect.getsource(function).lower()


@pytest.hookimpl(trylast=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    has_chosen = not {"on_threads", "on_grpc_aio"}.isdisjoint(metafunc.fixturenames)
    if metafunc.definition.nodeid.startswith(FOLDERS) and not has_chosen and uses_asyncio(metafunc):
        metafunc.parametrize("asyncio_transport", TRANSPORTS, indirect=True)


@pytest.fixture(autouse=True)
def asyncio_transport(request: pytest.FixtureRequest) -> str:
    """Selects the transport of the test's asyncio clients, before any other fixture can connect one."""
    if "on_grpc_aio" in request.fixturenames or getattr(request, "param", "") == "grpc.aio":
        request.getfixturevalue("on_grpc_aio")
        return "grpc.aio"
    return "threads"


@pytest.fixture
def on_threads() -> None:
    """Keeps a test on the default transport."""


@pytest.fixture
def on_grpc_aio():
    """Makes asyncio clients use grpc.aio, in this process and in the programs that it starts."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(channels, "HAS_FORK_SUPPORT", False)
        patch.setenv("GRPC_ENABLE_FORK_SUPPORT", "0")
        yield
