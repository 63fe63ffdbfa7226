"""Retries a client call until its outcome is known, as a careful application does, and counts the retries."""

import time
from collections.abc import Awaitable, Callable

from lockd_client import CallFailed, LockdClient, LockdError, OutcomeUnknown, RequestId, Unavailable
from tests.support.tally import Hold, Tally

RETRY_FOR_S = 60.0
"""A call that still has no outcome after this many seconds fails the test."""


def retried[T](tally: Tally, call: Callable[[RequestId | None], T]) -> T:
    """Repeats `call` until it returns. The call is given the request ID to use, or None for a new one."""
    request, began = None, time.monotonic()
    tally.calls += 1
    while True:
        try:
            return call(request)
        except LockdError as error:
            request = _request_for_retry(error, request, began, tally)
        finally:
            tally.longest_s = max(tally.longest_s, time.monotonic() - began)


async def async_retried[T](tally: Tally, call: Callable[[RequestId | None], Awaitable[T]]) -> T:
    """Does what `retried` does, for a call of the asyncio client."""
    request, began = None, time.monotonic()
    tally.calls += 1
    while True:
        try:
            return await call(request)
        except LockdError as error:
            request = _request_for_retry(error, request, began, tally)
        finally:
            tally.longest_s = max(tally.longest_s, time.monotonic() - began)


def _request_for_retry(error: LockdError, request: RequestId | None, began: float, tally: Tally) -> RequestId | None:
    """Returns the request ID for the next attempt. Re-raises an error that is final, or that has lasted too long."""
    match error:
        case OutcomeUnknown():
            tally.unknown += 1
            request = error.request
        case Unavailable():
            tally.unavailable += 1
        case CallFailed(reason="WITHDRAWN"):
            tally.withdrawn += 1
            return None  # Nothing is held under the old ID, and nothing ever will be.
        case _:
            raise error
    if time.monotonic() - began > RETRY_FOR_S:
        raise error
    return request


def try_lock(client: LockdClient, tally: Tally, name: str) -> Hold | None:
    """Tries to take a lock without a TTL, and records the hold. Returns None if the lock is already held."""
    asked = time.monotonic()
    answer = retried(tally, lambda request: client.try_lock(name, request=request, ttl=0))
    if not answer.acquired:
        tally.refusals += 1
        return None
    tally.holds.append(Hold([name], answer.token, time.monotonic(), asked=asked))
    return tally.holds[-1]


def unlock(client: LockdClient, tally: Tally, hold: Hold) -> bool:
    """Releases a lock, and returns whether it was still held."""
    hold.end = time.monotonic()
    return retried(tally, lambda request: client.unlock(hold.token, request=request)).released
