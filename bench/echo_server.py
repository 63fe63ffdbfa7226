"""A gRPC server that does as little as possible, to measure the cost of gRPC itself.

It decodes no unary call, and answers each with fixed bytes. Its methods have the same names as lockd's and its replies
the same size, so the same clients can call it. It prints its port, and serves until its standard input ends.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from typing import Any

import grpc
import uvloop

from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2

CLOCK_MS = 1_000_000

ANSWERS: dict[methods.Method[Any, Any], Any] = {
    methods.LOCK: lockd_pb2.LockResponse(
        outcome=lockd_pb2.GRANTED, acquired=True, token=100_000, lease_remaining_ms=30_000, clock_ms=CLOCK_MS
    ),
    methods.UNLOCK: lockd_pb2.UnlockResponse(outcome=lockd_pb2.RELEASED, released=True, clock_ms=CLOCK_MS),
    methods.STATUS: lockd_pb2.StatusResponse(node_id=1, machine_version=14, cluster_id="c" * 16, clock_ms=CLOCK_MS),
}
RESULTS = {method.field: {method.field: answer} for method, answer in ANSWERS.items()}


def handlers() -> list[grpc.GenericRpcHandler]:
    """Returns a generic handler for each service."""
    paths: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
        method.path: handler(answer.SerializeToString()) for method, answer in ANSWERS.items()
    }
    paths[methods.STREAM.path] = grpc.stream_stream_rpc_method_handler(
        stream, lockd_pb2.StreamRequest.FromString, lockd_pb2.StreamResponse.SerializeToString
    )
    services: dict[str, dict[str, grpc.RpcMethodHandler[Any, Any]]] = {}
    for path, each in paths.items():
        _, service, method = path.split("/")
        services.setdefault(service, {})[method] = each
    return [grpc.method_handlers_generic_handler(service, methods) for service, methods in services.items()]


def handler(answer: bytes) -> grpc.RpcMethodHandler[bytes, bytes]:
    async def echo(_request: bytes, _context: object) -> bytes:
        return answer

    return grpc.unary_unary_rpc_method_handler(echo)


async def stream(
    requests: AsyncIterator[lockd_pb2.StreamRequest], _context: object
) -> AsyncIterator[lockd_pb2.StreamResponse]:
    """Answers the operations of lockd_client, which sends them all on one stream."""
    async for request in requests:
        results = [lockd_pb2.Result(id=each.id, **RESULTS[each.WhichOneof("what")]) for each in request.operations]
        yield lockd_pb2.StreamResponse(results=results)


async def serve() -> None:
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    server.add_generic_rpc_handlers(tuple(handlers()))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print(port, flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    await server.stop(grace=None)


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve())
