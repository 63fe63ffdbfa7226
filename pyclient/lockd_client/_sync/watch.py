# Made by scripts/generate_client from _async/watch.py: edit that file.

"""watch() and observe() of the blocking client."""

import time
from collections.abc import Iterator

from lockd_client._core.retry import MISMATCH, Failure
from lockd_client._core.watch_cursor import Watching
from lockd_client._rpc import calls, channels, methods
from lockd_client._rpc.channels import grpc
from lockd_client._rpc.stream_timeout import until_silent
from lockd_client._sync.transport import Transport
from lockd_client.clock import now
from lockd_client.errors import Compacted
from lockd_client.values import Event


def stream_events(transport: Transport, watching: Watching) -> Iterator[Event]:
    route = watching.route
    cluster_id = _cluster_id(transport, asks=len(route.endpoints) > 1)
    while True:
        time.sleep(max(0.0, route.not_before - now()))  # after a failure
        endpoint = route.endpoint
        failure: Failure = channels.ended(endpoint)
        with transport.way(endpoint) as (way, edition, metadata):
            call = None
            try:
                call = way.channel.unary_stream(
                    methods.WATCH.path,
                    request_serializer=methods.WATCH.request.SerializeToString,
                    response_deserializer=methods.WATCH.answer.FromString,
                )(watching.request(), metadata=channels.for_cluster(metadata, cluster_id))
                for response in until_silent(transport.responses(call), call, watching.silence_limit):
                    way.was_heard = True
                    yield from watching.took(response, endpoint)
            except TimeoutError:
                watching.timed_out(endpoint, now())
                continue
            except grpc.RpcError as error:
                failure = channels.failure_of(endpoint, error, way.pem)
            except ValueError:  # what gRPC raises for a closed channel
                failure = channels.closed(endpoint)
            finally:
                if call is not None:
                    call.cancel()
            failure = transport.judged(way, edition, failure)
        if failure.reason == MISMATCH and _cluster_id(transport, asks=True) != cluster_id:
            raise Compacted(f"cluster {cluster_id} was restored or replaced", endpoints=(endpoint,))
        raised = watching.failed(failure, now())
        if raised is not None:
            raise raised


def _cluster_id(transport: Transport, *, asks: bool) -> str:
    """Return the ID of the client's cluster. `asks` makes a call first, which makes or checks the choice."""
    if asks:
        transport.ask(calls.status())
    with transport.inside() as engine:
        return engine.clusters.id
