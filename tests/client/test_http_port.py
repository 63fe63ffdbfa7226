"""Checks the error for an endpoint that names a node's HTTP port instead of its gRPC port."""

import asyncio

import pytest

from lockd_client import AsyncLockdClient, Unavailable
from tests.support.node import running


@pytest.mark.slow
def test_client_that_connects_to_the_http_port_is_told_to_use_the_grpc_port() -> None:
    async def main() -> None:
        async with running(http_port=0) as node, AsyncLockdClient(port=node.daemon.http_port) as client:
            await client.is_locked("a")

    with pytest.raises(Unavailable) as raised:
        asyncio.run(main())
    assert str(raised.value).endswith("That is an HTTP port. Clients use the gRPC port (2080 by default).")
