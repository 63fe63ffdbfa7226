"""Provides real and fake nodes that serve both gRPC and HTTP. The HTTP port is at a fixed offset from the gRPC port."""

import json
import queue
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import json_format

from lockd.serving.errors import Reason
from lockd.serving.http import messages, problems
from lockd_client.proto import lockd_pb2
from tests.client import fake_node
from tests.support.cluster import GO_PEER_PORT_OFFSET, Cluster
from tests.support.ports import free_port

HTTP_OFFSET = GO_PEER_PORT_OFFSET  # Cluster reserves this port for each node, and does not use it with cluster.yml.
NOWHERE = "127.0.0.1:1"


def http_endpoint(endpoint: str) -> str:
    """Returns the HTTP address of the node with this gRPC address."""
    host, _, port = endpoint.rpartition(":")
    return endpoint if endpoint == NOWHERE else f"{host}:{int(port) + HTTP_OFFSET}"


@contextmanager
def running(folder: Path, size: int, **options: Any) -> Iterator[Cluster]:
    """Starts a cluster that also serves HTTP, and yields it once every node knows the leader."""
    with Cluster(folder, size, **options) as cluster:
        for node in cluster.nodes.values():
            node.options += ["--http", http_endpoint(node.endpoint)]
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


class FakeNode(fake_node.FakeNode):
    """A fake node that also serves HTTP. There, a failure without a reason closes the connection.

    While `has_route` is false, it responds as a proxy without a route does: with 404, which gRPC calls UNIMPLEMENTED.
    """

    def __init__(self, node_id: int = 1, **options: Any) -> None:
        self.has_route = True
        self.answers_pings = False  # whether a stream goes on while one of its calls hangs
        self.unrouted = 0  # the number of requests that have got a 404
        super().__init__(node_id, port=free_port(beside=HTTP_OFFSET), cluster_id="original", **options)
        self._gateway = _Gateway(self)
        threading.Thread(target=self._gateway.serve_forever, args=(0.02,), daemon=True).start()

    def Stream(self, requests: Any, context: Any) -> Iterator[lockd_pb2.StreamResponse]:
        if not self.has_route:
            self.unrouted += 1
            context.abort(grpc.StatusCode.UNIMPLEMENTED, "unexpected HTTP status 404")
        yield from super().Stream(requests, context)

    def _operate(self, operation: lockd_pb2.Operation, results: queue.SimpleQueue[Any]) -> None:
        if self.answers_pings:
            threading.Thread(target=super()._operate, args=(operation, results), daemon=True).start()
        else:
            super()._operate(operation, results)

    def break_connections(self) -> None:
        """Ends all streams, and all HTTP requests that are waiting for a lock."""
        self.break_streams()
        for answers in list(self._parked):
            answers.put(None)

    def stop(self) -> None:
        self._gateway.shutdown()
        self._gateway.server_close()
        super().stop()


class _Gateway(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, node: FakeNode) -> None:
        super().__init__(("127.0.0.1", node.port + HTTP_OFFSET), _Handler)
        self.node = node


class _Handler(BaseHTTPRequestHandler):
    """Passes HTTP requests to the fake node's methods, for which it also stands in as the gRPC context."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Gateway
    reason = ""

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        method = self.path.removeprefix("/v1/").title()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"{}"
        if not self.server.node.has_route:
            self.server.node.unrouted += 1
            self.respond(404, "404 page not found")
            return
        request = json_format.Parse(body, getattr(lockd_pb2, f"{method}Request")())
        self.respond(200, messages.to_json(getattr(self.server.node, method)(request, self)))

    do_GET = do_POST  # noqa: N815

    def respond(self, status: int, body: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body.encode())))
        self.end_headers()
        self.wfile.write(body.encode())

    def time_remaining(self) -> float:
        return 0.0

    def set_trailing_metadata(self, pairs: tuple[tuple[str, str], ...]) -> None:
        self.reason = dict(pairs)["lockd-reason"]

    def abort(self, code: grpc.StatusCode, details: str) -> None:
        if self.reason:
            self.respond(problems.STATUS[Reason[self.reason]], json.dumps({"reason": self.reason, "detail": details}))
        raise ConnectionAbortedError
