"""Waiting for a condition, with a deadline: the one place in the tests that sleeps.

A deadline is that of a machine with nothing else to do. A busy one has longer, in proportion to what runs on it.
"""

import asyncio
import contextlib
import inspect
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

POLL_S = 0.02
LONGEST = 8.0  # times the deadline; what takes longer than that has another reason


def busyness() -> float:
    """How many processes want each core: 1.0 where there is one for each, and never less."""
    wanting = os.getloadavg()[0]  # over the last minute; the next line has those of this moment
    with contextlib.suppress(OSError):
        wanting = max(wanting, float(Path("/proc/loadavg").read_text().split()[3].split("/")[0]))
    return min(max(1.0, wanting / (os.cpu_count() or 1)), LONGEST)


def stretched(seconds: float) -> float:
    """A TTL or a time-out that must outlast what a test does meanwhile: longer where the machine is busy."""
    return seconds * busyness()


def missed(condition: Callable[[], object], deadline_s: float, last: object) -> AssertionError:
    what = getattr(condition, "__name__", repr(condition))
    if what == "<lambda>":
        what = inspect.getsource(condition).strip()
    return AssertionError(f"not within {deadline_s} s: {what} (last: {last!r})")


def is_over(waited_s: float, deadline_s: float) -> bool:
    return waited_s >= deadline_s and waited_s >= deadline_s * busyness()


def eventually(condition: Callable[[], T], deadline_s: float, *, every_s: float = POLL_S) -> T:
    """The condition's first true value. It is asked at least once, and once more at the deadline.

    every_s: between two questions; less than usual where the moment itself is what is measured.
    """
    began = time.monotonic()
    while True:
        over = is_over(time.monotonic() - began, deadline_s)
        if value := condition():
            return value
        if over:
            raise missed(condition, deadline_s, value)
        time.sleep(every_s)


async def async_eventually(
    condition: Callable[[], T | Awaitable[T]], deadline_s: float, *, every_s: float = POLL_S
) -> T:
    """The same on an event loop; the condition may be a function or a coroutine function."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        over = is_over(loop.time() - began, deadline_s)
        answer = condition()
        value = await answer if inspect.isawaitable(answer) else answer
        if value:
            return value
        if over:
            raise missed(condition, deadline_s, value)
        await asyncio.sleep(every_s)
