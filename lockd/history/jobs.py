"""Runs a background job on the history in short steps.

A job is a generator that reads a view in the worker thread. It yields None after each small piece of work, or a
function that makes a change on the event loop. Each change is written atomically and leaves the history consistent, so
a job can be interrupted anywhere.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial

from lockd.history.recorder import History

type Change = Callable[[History], None]
Steps = Iterator[Change | None]
"""The generator that does a job's work."""

STEP_WORK = 400
"""A step ends after this many pieces of work. Large writes need the same thread, and have to wait for it."""

LOOKUP = (None,) * 4
"""Looking up a row by its key counts as this many pieces of work."""

STEP_RECORDS = 1_000
"""The approximate number of records that a job adds to one write."""


async def run(history: History, job: Steps) -> AsyncIterator[None]:
    """Runs a job to its end, and yields after each change so that the caller can write it."""
    while (changes := await history.offload(partial(_step, job))) is not None:
        for change in changes:
            change(history)
            history.needs_write = True
            yield


def _step(job: Steps) -> list[Change] | None:
    """Continues a job, and returns the change that it produced, if any. Returns None when the job has ended."""
    for work, change in enumerate(job, 1):
        if change or work >= STEP_WORK:
            return [change] if change else []
    return None
