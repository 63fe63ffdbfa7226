"""Implements the calls behind `lockd backup`, `transfer`, `resolve` and `grace`, which are not in the public client."""

import threading
from collections.abc import Generator, Iterator
from typing import Any, NamedTuple

from lockd_client._rpc import channels, methods, runs
from lockd_client._rpc.calls import Call
from lockd_client._rpc.channels import grpc
from lockd_client._rpc.retry import AttemptLog, Failure, Repeat
from lockd_client._runtime.signals import defer_signals
from lockd_client.client import LockdClient
from lockd_client.errors import CallFailed


class BackupChunk(NamedTuple):
    """One chunk of a backup stream, with the number of records received so far and in total."""

    data: bytes
    records: int
    records_all: int


def backup(client: LockdClient, endpoint: str = "", timeout: float | None = None) -> Generator[BackupChunk]:
    """Streams a backup from `endpoint`, or else from the first of the client's endpoints that starts to send one.

    `timeout` is how many seconds a node may take for each chunk. Raises LockdError, also if the stream is interrupted.
    """
    transport, attempt_log = client._transport, AttemptLog(Repeat.READ)
    for target in [endpoint] if endpoint else client.endpoints:
        has_begun = False
        failure: Failure
        with transport.channel_to(target) as (pooled, version, metadata):
            call = None
            try:
                with transport.inside_grpc():  # A channel can never be closed if the start of a call was interrupted.
                    call = pooled.channel.unary_stream(
                        methods.BACKUP.path,
                        request_serializer=methods.BACKUP.request.SerializeToString,
                        response_deserializer=methods.BACKUP.answer.FromString,
                    )(methods.BACKUP.request(), metadata=metadata)
                responses = transport.responses(call)
                while (response := _next_within(responses, call, timeout)) is not None:
                    pooled.has_responded = has_begun = True
                    yield BackupChunk(response.data, response.records, response.records_all)
                return
            except grpc.RpcError as error:
                failure = channels.failure_of(target, error, pooled.pem)
                if call is not None and call.cancelled():
                    details = f"no answer within {timeout:g} s"
                    failure = Failure(endpoint=target, code="DEADLINE_EXCEEDED", details=details)
            except ValueError:  # gRPC raises this for a closed channel
                failure = channels.closed(target)
            finally:
                if call is not None:
                    with transport.inside_grpc(is_brief=True):
                        call.cancel()
            failure = transport.classify(pooled, version, failure)
        if has_begun:
            raise CallFailed(f"the backup was interrupted: {failure}", reason=failure.reason, endpoints=[target])
        raised = attempt_log.failed(failure)
        if raised is not None:
            raise raised
    raise attempt_log.exhausted()


def _next_within(responses: Iterator[Any], call: Any, timeout: float | None) -> Any:
    """Returns the next response, or None at the end of the stream. It cancels the call after `timeout` seconds."""
    if timeout is None:
        return next(responses, None)
    timer = threading.Timer(timeout, call.cancel)
    try:
        with defer_signals:
            timer.start()
        return next(responses, None)
    finally:
        timer.cancel()


def transfer(client: LockdClient, leader: str, to: int) -> int:
    """Asks the leader to transfer leadership, without retries, and returns the id of the new leader.

    `leader` is the current leader's address. `to` is a node id, or 0 for any node that is up to date.
    """
    return client._transport.ask(
        Call(
            method=methods.TRANSFER,
            message=methods.TRANSFER.request(to_node=to),
            decode=lambda answer, _: int(answer.leader_id),
            repeat=Repeat.READ,  # repeating the call is harmless
            endpoint=leader,
        )
    )


def resolve(client: LockdClient, endpoint: str, keep: int) -> bool | None:
    """Tells one node that the state of the node `keep` is the right one, and returns whether it has that state.

    The result is None if the two nodes have not compared their states.
    """
    return client._transport.ask(
        Call(
            method=methods.RESOLVE,
            message=methods.RESOLVE.request(keep_node=keep),
            decode=lambda answer, _: bool(answer.kept) if answer.kept or answer.rejected else None,
            repeat=Repeat.READ,  # repeating the call is harmless
            endpoint=endpoint,
        )
    )


def shorten_grace(client: LockdClient, endpoint: str, remaining: float) -> float:
    """Asks the restored node to end its grace period within `remaining` seconds, and returns the seconds left."""
    return client._transport.ask(
        Call(
            method=methods.SHORTEN_GRACE,
            message=methods.SHORTEN_GRACE.request(remaining_ms=round(remaining * 1000)),
            decode=lambda answer, _: float(answer.remaining_ms / 1000),
            repeat=Repeat.READ,  # repeating the call is harmless
            endpoint=endpoint,
        )
    )


def forget_runs(client: LockdClient, prefix: str) -> tuple[int, int]:
    """Removes the run records under a prefix, and returns how many were removed and how many were kept."""
    return client._transport.run(runs.forget_prefix(prefix))
