"""Implements `watch()`, and the watches behind `wanted`, for the client for asyncio."""

import asyncio
from collections.abc import AsyncIterator

from lockd_client._async.transport import AioTransport
from lockd_client._engine.watch_cursor import WatchCursor
from lockd_client._holds.wanted import POLL_S, NameWatch, WatchStopped
from lockd_client._rpc import calls, channels, methods
from lockd_client._rpc.channels import grpc
from lockd_client._rpc.retry import MISMATCH, Failure
from lockd_client.clock import now
from lockd_client.errors import ClientClosed, Compacted, LockdError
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
        failure: Failure = channels.ended(endpoint)
        with transport.channel_to(endpoint) as (pooled, version, metadata):
            call = None
            try:
                with transport.inside_grpc():  # A channel can never be closed if the start of a call was interrupted.
                    call = pooled.channel.unary_stream(
                        methods.WATCH.path,
                        request_serializer=methods.WATCH.request.SerializeToString,
                        response_deserializer=methods.WATCH.answer.FromString,
                    )(cursor.request(), metadata=channels.for_cluster(metadata, cluster_id))
                async for response in transport.responses_until_silent(call, cursor.silence_limit):
                    pooled.has_responded = True
                    for event in cursor.new_events(response, endpoint):
                        yield event
            except TimeoutError:
                cursor.timed_out(endpoint, now())
                continue
            except grpc.RpcError as error:
                failure = channels.failure_of(endpoint, error, pooled.pem)
            except ValueError:  # gRPC raises this for a closed channel
                failure = channels.closed(endpoint)
            finally:
                if call is not None:
                    with transport.inside_grpc(is_brief=True):
                        call.cancel()
                del call  # Python 3.10 keeps a closed generator's frame in a cycle. See channels.failure_of().
            failure = transport.classify(pooled, version, failure)
        if failure.reason == MISMATCH and await _cluster_id(transport, asks=True) != cluster_id:
            raise Compacted(f"cluster {cluster_id} was restored or replaced", endpoints=(endpoint,))
        raised = cursor.failed(failure, now())
        if raised is not None:
            raise raised


async def follow_hold(transport: AioTransport, watch: NameWatch) -> None:
    """Runs a watch for `wanted` until its hold ends or the client is closed. While it cannot watch, it polls."""
    while not watch.is_stopped:
        try:
            async for _ in stream_events(transport, watch.cursor()):
                pass  # The cursor passes the events on.
        except (WatchStopped, ClientClosed):
            return
        except LockdError:
            watch.check()
            await asyncio.sleep(POLL_S)


async def _cluster_id(transport: AioTransport, *, asks: bool) -> str:
    """Returns the ID of the client's cluster. With `asks`, it first makes a call, so that the choice is up to date."""
    if asks:
        await transport.ask(calls.status())
    with transport.locked_engine() as engine:
        return engine.clusters.id
