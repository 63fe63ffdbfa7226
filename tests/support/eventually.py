"""Waits for conditions. This is the only module of the tests that sleeps."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable

TIMEOUT_S = 60.0
"""The timeout of every wait that is expected to end. Only a hang reaches it, even on a busy machine."""

POLL_S = 0.02


def missed(condition: Callable[[], object], timeout_s: float, last: object) -> AssertionError:
    what = getattr(condition, "__name__", repr(condition))
    if what == "<lambda>":
        what = inspect.getsource(condition).strip()
    return AssertionError(f"not within {timeout_s} s: {what} (last: {last!r})")


def eventually[T](condition: Callable[[], T], timeout_s: float = TIMEOUT_S, *, every_s: float = POLL_S) -> T:
    """Polls `condition` every `every_s` seconds, and returns its first true value.

    The condition is checked at least once, and once more at the deadline, before AssertionError is raised.
    """
    began = time.monotonic()
    while True:
        over = time.monotonic() - began >= timeout_s
        if value := condition():
            return value
        if over:
            raise missed(condition, timeout_s, value)
        time.sleep(every_s)


async def async_eventually[T](
    condition: Callable[[], T | Awaitable[T]], timeout_s: float = TIMEOUT_S, *, every_s: float = POLL_S
) -> T:
    """Does what `eventually` does without blocking the event loop. The condition may be a coroutine function."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        over = loop.time() - began >= timeout_s
        answer = condition()
        value = await answer if inspect.isawaitable(answer) else answer
        if value:
            return value
        if over:
            raise missed(condition, timeout_s, value)
        await asyncio.sleep(every_s)


def sleep_in_real_time(seconds: float) -> None:
    """Sleeps for at least this long, for a test in which real time itself must pass, such as a real node's lease.

    The test must still pass if the sleep takes much longer. To wait until something happens, use `eventually`.
    """
    time.sleep(max(0.0, seconds))
