"""Runs a grpcio server whose methods take and return plain bytes."""

import json
import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from tests.support.eventually import TIMEOUT_S


class GrpcioServer:
    """A server on a loopback port. `Hold` reports to `held`, and responds once `released` is set."""

    def __init__(self, credentials: grpc.ServerCredentials | None = None, **options: int) -> None:
        self.held: queue.Queue[Any] = queue.Queue()
        self.released = threading.Event()
        unary = {"Echo": self._echo, "Fail": self._fail, "Hold": self._hold, "Zeros": self._zeros, "Peer": self._peer}
        methods: dict[str, Any] = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in unary.items()}
        methods["Chat"] = grpc.stream_stream_rpc_method_handler(self._chat)
        self._threads = ThreadPoolExecutor(16)
        self.server = grpc.server(
            self._threads,
            [grpc.method_handlers_generic_handler("test", methods)],
            options=[(f"grpc.{name}", value) for name, value in {"so_reuseport": 0, **options}.items()],
        )
        if credentials is None:
            self.port = self.server.add_insecure_port("127.0.0.1:0")
        else:
            self.port = self.server.add_secure_port("127.0.0.1:0", credentials)
        self.endpoint = f"127.0.0.1:{self.port}"
        self.server.start()

    def close(self) -> None:
        self.released.set()
        assert self.server.stop(None).wait(TIMEOUT_S)
        self._threads.shutdown()

    def _echo(self, request: bytes, context: Any) -> bytes:
        return request

    def _fail(self, request: bytes, context: Any) -> None:
        code, details, has_headers = json.loads(request)
        if has_headers:
            context.send_initial_metadata(())
        context.set_trailing_metadata([("lockd-reason", "BECAUSE"), ("other-bin", b"\0\xff")])
        context.abort(grpc.StatusCode[code], details)

    def _hold(self, request: bytes, context: Any) -> bytes:
        self.held.put(context)
        self.released.wait()
        return request

    def _zeros(self, request: bytes, context: Any) -> bytes:
        return bytes(int(request))

    def _peer(self, request: bytes, context: Any) -> bytes:
        return str(context.peer()).encode()

    def _chat(self, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        yield from requests
