"""Limits how long the client waits for the next message of a gRPC stream.

gRPC's keepalive cannot tell that a node has stopped working: its own threads, or a proxy, still answer the pings.
Both functions here count only the time spent waiting for a message, not the time that the consumer takes.
"""

import math
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, TypeVar

from lockd_client._rpc.channels import grpc
from lockd_client._runtime import greenlets, timeouts
from lockd_client.clock import now

T = TypeVar("T")

CHECK_S = 0.5
"""The interval at which the blocking variant compares the time with its deadline."""


async def aio_until_silent(responses: AsyncIterator[T], call: Any, limit: Callable[[], float]) -> AsyncIterator[T]:
    """Yield the responses of a call. If the next one takes longer than limit() seconds, raise TimeoutError."""
    while True:
        seconds = limit()
        try:
            async with timeouts.timeout(None if seconds == math.inf else seconds):
                response = await anext(responses)
        except StopAsyncIteration:
            return
        except TimeoutError:
            call.cancel()
            raise
        yield response


def until_silent(
    responses: Iterator[T],
    call: Any,
    limit: Callable[[], float],
    start_thread: Callable[[Callable[[], object], str], None],
) -> Iterator[T]:
    """Yields the responses of a blocking call, and raises TimeoutError if one takes longer than `limit()` seconds.

    gRPC's blocking reads have no timeout, so a separate thread cancels the call.
    """
    finished = greenlets.threads().Event()
    deadline, timed_out = now() + limit(), False

    def cancel_when_due() -> None:
        nonlocal timed_out
        while not finished.wait(CHECK_S):
            if now() >= deadline:
                timed_out = True
                call.cancel()
                return

    try:
        start_thread(cancel_when_due, "lockd-watch")
        for response in responses:
            deadline = math.inf
            yield response
            deadline = now() + limit()
    except grpc.RpcError as error:
        if not timed_out:
            raise
        error.__traceback__ = None  # See channels.failure_of().
    finally:
        finished.set()
    if timed_out:
        raise TimeoutError
