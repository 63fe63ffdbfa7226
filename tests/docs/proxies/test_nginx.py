"""Checks the settings in examples/proxies/nginx.conf without which a restart or a slow link would end calls."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd_client._config.settings import ClientArguments, resolve
from lockd_client._rpc import methods
from lockd_client._rpc.channel_pool import ChannelPool, Rpc
from lockd_client._rpc.credentials import Credentials
from lockd_client._sync.responses import read
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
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


def start_call(nginx: Proxy, backend: Backend, stack: ExitStack, method: Any, request: Any) -> Rpc[Any]:
    """Makes a single attempt at a streaming call, because a client's retries would hide a failure."""
    endpoint = f"127.0.0.1:{nginx.grpc_port}"
    settings = resolve(ClientArguments(endpoints=[endpoint], **backend.credentials), {})
    pool = stack.enter_context(closing(ChannelPool(Credentials(settings))))
    return stack.enter_context(pool.open(endpoint, method.path, request, method.answer))


def open_grpc_stream(nginx: Proxy, backend: Backend, stack: ExitStack) -> None:
    watch = start_call(nginx, backend, stack, methods.WATCH, lockd_pb2.WatchRequest())
    assert read(watch, TIMEOUT_S) is not None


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
    ports = [(for_grpc.port, for_http.port) for for_grpc, for_http in nodes]
    nginx = stack.enter_context(proxy_for("nginx", tmp_path, backend, free_port(), nodes=ports))

    for node in nodes:
        for forwarder in node:
            forwarder.refuse()
        for _ in range(2 * NODES):  # nginx takes the nodes in turn, so it tries the one that is down.
            open_stream(nginx, backend, stack)
        for forwarder in node:
            forwarder.resume()


class LargeBackup(lockd_pb2_grpc.ClusterServiceServicer):
    """Sends a backup that is larger than the client's window and the kernel's buffers together."""

    PARTS = 64

    def __init__(self) -> None:
        self.is_sent = threading.Event()

    def Backup(self, request: object, context: object) -> Iterator[lockd_pb2.BackupResponse]:
        for _ in range(self.PARTS):
            yield lockd_pb2.BackupResponse(data=bytes(1 << 20))
        self.is_sent.set()


def test_nginx_reads_a_whole_backup_from_the_node_before_the_client_reads_any(
    backend: Backend, tmp_path: Path, stack: ExitStack
) -> None:
    """Otherwise the node's ping would wait behind the data, for as long as a slow client takes to read that."""
    cert, key = backend.secured.authority.node(2, "lockd.internal")
    node, service = grpc.server(stack.enter_context(ThreadPoolExecutor(1))), LargeBackup()
    lockd_pb2_grpc.add_ClusterServiceServicer_to_server(service, node)
    port = node.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key.read_bytes(), cert.read_bytes())]))
    node.start()
    stack.callback(node.stop, 0)
    nodes = [(port, backend.http_port)] * NODES
    nginx = stack.enter_context(proxy_for("nginx", tmp_path, backend, free_port(), nodes=nodes))

    backup = start_call(nginx, backend, stack, methods.BACKUP, lockd_pb2.BackupRequest())
    assert service.is_sent.wait(TIMEOUT_S)
    assert sum(1 for _ in iter(lambda: read(backup, TIMEOUT_S), None)) == LargeBackup.PARTS
