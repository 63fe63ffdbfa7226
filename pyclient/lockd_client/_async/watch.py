"""Implements `watch()` for the client for asyncio."""

import asyncio
from collections.abc import AsyncIterator

from lockd_client._async.responses import read
from lockd_client._async.transport import AioTransport
from lockd_client._engine import watch_cursor
from lockd_client._engine.watch_cursor import WatchCursor
from lockd_client._rpc import channel_pool, methods
from lockd_client._rpc.channel_pool import RpcError
from lockd_client._rpc.retry import MISMATCH
from lockd_client._rpc.status import ask_status
from lockd_client.clock import now
from lockd_client.errors import Compacted
from lockd_client.values import Event


async def stream_events(transport: AioTransport, cursor: WatchCursor, _client: object = None) -> AsyncIterator[Event]:
    """Yields lock events, and reconnects to another node whenever the stream fails.

    The iterator refers to `_client`, because a client that is garbage-collected closes its connections.
    """
    route = cursor.picker
    cluster_id = await _cluster_id(transport, asks=len(route.endpoints) > 1) or await _cluster_id(transport, asks=True)
    while True:
        await asyncio.sleep(max(0.0, route.not_before - now()))  # back off after a failure
        endpoint = route.endpoint
        with transport.open_stream(endpoint, methods.WATCH, cursor.request(), cluster_id) as rpc:
            try:
                while (response := await read(rpc, watch_cursor.SILENCE_S)) is not None:
                    for event in cursor.new_events(response, endpoint):
                        yield event
                failure = channel_pool.ended(endpoint)
            except TimeoutError:
                cursor.timed_out(endpoint, now())
                continue
            except RpcError as error:
                failure = transport.classify(rpc, error.failure)
        if failure.reason == MISMATCH and await _cluster_id(transport, asks=True) != cluster_id:
            raise Compacted(f"cluster {cluster_id} was restored or replaced", endpoints=(endpoint,))
        raised = cursor.failed(failure, now())
        if raised is not None:
            raise raised


async def _cluster_id(transport: AioTransport, *, asks: bool) -> str:
    """Returns the ID of the client's cluster. With `asks`, it first makes a call, so that the choice is up to date."""
    if asks:
        await transport.ask(ask_status())
    with transport.locked_engine() as engine:
        return engine.clusters.id
