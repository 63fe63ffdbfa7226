"""Tests how much of a gRPC call's timeout a node uses."""

import time
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from lockd.serving.grpc.rpc import ANSWER_MARGIN_S, _timeout_s
from lockd_client.proto.lockd_pb2 import LockRequest

PYTHON = "grpc-python/1.60.0 grpc-c/37.0.0 (linux; chttp2)"


async def test_wait_ends_before_the_deadline_of_a_client_that_rounds_and_reuses_timeouts():
    async def report_timeout(_request, context):
        return str(_timeout_s(context, LockRequest(wait_ms=-1))).encode()

    methods: Any = {"Lock": grpc.unary_unary_rpc_method_handler(report_timeout)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("Test", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            call: Any = channel.unary_unary("/Test/Lock")
            for timeout in (103.5, 100.2, 100, 1035, 1001, 3600, 86_400):
                began = time.monotonic()
                used = float(await call(b"", timeout=timeout))
                assert 0.95 * timeout - (time.monotonic() - began) < used < timeout
    finally:
        await server.stop(None)


@pytest.mark.parametrize(
    ("agent", "wait_ms", "is_shortened"),
    [(PYTHON, 1_000_000, False), (PYTHON, 2_000_000, True), ("grpc-go/1.60.0", -1, False)],
)
def test_timeout_is_kept_whole_if_it_is_exact_or_the_wait_ends_first(agent, wait_ms, is_shortened):
    context: Any = SimpleNamespace(time_remaining=lambda: 1003.0, invocation_metadata=lambda: [("user-agent", agent)])
    timeout = _timeout_s(context, LockRequest(wait_ms=wait_ms))
    assert timeout is not None
    assert (timeout < 1003 - ANSWER_MARGIN_S) is is_shortened
