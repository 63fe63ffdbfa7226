"""Makes calls to a node by the name of the method."""

import asyncio
from typing import Any

import grpc
import pytest

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.server.credentials import bearer
from tests.support.node import Node, Refusal


async def ask(node: Node, method: str, secret: str = "", **fields: Any) -> Any:
    """Makes a call, optionally with an access token, and returns the response. Raises Refusal if the call fails."""
    quotas = lockd_pb2_grpc.QuotaServiceStub(node.channel)
    stub = next(each for each in (quotas, node.locks, node.cluster) if hasattr(each, method))
    metadata = bearer(secret) if secret else ()
    try:
        return await getattr(stub, method)(getattr(pb, f"{method}Request")(**fields), metadata=metadata)
    except grpc.aio.AioRpcError as error:
        raise Refusal(error) from error


async def refused(node: Node, method: str, secret: str = "", **fields: Any) -> Refusal:
    with pytest.raises(Refusal) as refusal:
        await ask(node, method, secret, **fields)
    return refusal.value


WAIT_MS = 60_000


async def waiting(node: Node, name: str, count: int, **fields: Any) -> asyncio.Task[Any]:
    """Starts a request that waits for a lock, and returns once the queue has the expected length."""
    task = asyncio.ensure_future(node.lock(name, wait_ms=WAIT_MS, **fields))
    await node.waiters(name, count)
    return task
