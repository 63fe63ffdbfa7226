# Made by scripts/generate_client from _async/watch.py: edit that file.

"""watch() and observe() of the blocking client."""

import time
from collections.abc import Iterator

from lockd_client._core.retry import MISMATCH, Failure
from lockd_client._core.watch_cursor import WatchCursor
from lockd_client._rpc import calls, channels, methods
from lockd_client._rpc.channels import grpc
from lockd_client._rpc.stream_timeout import until_silent
from lockd_client._sync.transport import Transport
from lockd_client.clock import now
from lockd_client.errors import Compacted
from lockd_client.values import Event


def stream_events(transport: Transport, cursor: WatchCursor) -> Iterator[Event]:
    route = cursor.route
    cluster_id = _cluster_id(transport, asks=len(route.endpoints) > 1)
    while True:
        time.sleep(max(0.0, route.not_before - now()))  # after a failure
        endpoint = route.endpoint
        failure: Failure = channels.ended(endpoint)
        with transport.channel_to(endpoint) as (pooled, version, metadata):
            call = None
            try:
                call = pooled.channel.unary_stream(
                    methods.WATCH.path,
                    request_serializer=methods.WATCH.request.SerializeToString,
                    response_deserializer=methods.WATCH.answer.FromString,
                )(cursor.request(), metadata=channels.for_cluster(metadata, cluster_id))
                for response in until_silent(transport.responses(call), call, cursor.silence_limit):
                    pooled.has_responded = True
                    yield from cursor.new_events(response, endpoint)
            except TimeoutError:
                cursor.timed_out(endpoint, now())
                continue
            except grpc.RpcError as error:
                failure = channels.failure_of(endpoint, error, pooled.pem)
            except ValueError:  # what gRPC raises for a closed channel
                failure = channels.closed(endpoint)
            finally:
                if call is not None:
                    call.cancel()
            failure = transport.classify(pooled, version, failure)
        if failure.reason == MISMATCH and _cluster_id(transport, asks=True) != cluster_id:
            raise Compacted(f"cluster {cluster_id} was restored or replaced", endpoints=(endpoint,))
        raised = cursor.failed(failure, now())
        if raised is not None:
            raise raised


def _cluster_id(transport: Transport, *, asks: bool) -> str:
    """Return the ID of the client's cluster. `asks` makes a call first, which makes or checks the choice."""
    if asks:
        transport.ask(calls.status())
    with transport.inside() as engine:
        return engine.clusters.id
