"""The example for nginx uses a node as soon as it is back, so that clients always reach one in a rolling restart."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from lockd_client._config.settings import ClientArguments, resolve
from lockd_client._rpc import methods
from lockd_client._rpc.channel_pool import ChannelPool
from lockd_client._rpc.credentials import Credentials
from lockd_client._sync.responses import read
from lockd_client.proto import lockd_pb2
from tests.docs.proxies.proxy import Backend, Proxy, proxy_for
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port
from tests.support.proxy import Proxy as Forwarder

pytestmark = pytest.mark.external

NODES = 3


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def open_grpc_stream(nginx: Proxy, backend: Backend, stack: ExitStack) -> None:
    """Makes a single attempt, because a client's retries would hide a failure until its lease ends."""
    endpoint = f"127.0.0.1:{nginx.grpc_port}"
    settings = resolve(ClientArguments(endpoints=[endpoint], **backend.credentials), {})
    pool = stack.enter_context(closing(ChannelPool(Credentials(settings))))
    stream = pool.open(endpoint, methods.WATCH.path, lockd_pb2.WatchRequest(), lockd_pb2.WatchResponse)
    assert read(stack.enter_context(stream), TIMEOUT_S) is not None


def open_http_stream(nginx: Proxy, _backend: Backend, stack: ExitStack) -> None:
    assert stack.enter_context(nginx.http.stream("GET", "/v1/watch")).status_code == 200


@pytest.mark.parametrize("open_stream", [open_grpc_stream, open_http_stream], ids=["gRPC", "HTTP"])
def test_every_new_stream_reaches_a_node_during_a_rolling_restart_behind_nginx(
    backend: Backend, tmp_path: Path, stack: ExitStack, open_stream: Callable[[Proxy, Backend, ExitStack], None]
) -> None:
    """Three pairs of forwarders to one node stand for three nodes. The streams stay open, as those of holders do."""
    nodes = [
        (stack.enter_context(Forwarder(backend.grpc_port)), stack.enter_context(Forwarder(backend.http_port)))
        for _ in range(NODES)
    ]
    ports = [(grpc.port, http.port) for grpc, http in nodes]
    nginx = stack.enter_context(proxy_for("nginx", tmp_path, backend, free_port(), nodes=ports))

    for node in nodes:
        for forwarder in node:
            forwarder.refuse()
        for _ in range(2 * NODES):  # nginx takes the nodes in turn, so it tries the one that is down.
            open_stream(nginx, backend, stack)
        for forwarder in node:
            forwarder.resume()
