"""Fills the pages of List calls. A page ends at the requested number of jobs, or before it exceeds a size limit."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from google.protobuf.message import Message

from lockd.workflows.jobs import Job, Page

PAGE_BYTES: Final = 1024 * 1024  # the same as a node's limit; gRPC clients accept 4 MiB by default
BATCH: Final = 50  # jobs that are loaded at a time; the first batches are smaller, because one job can fill a page

RESPONSE_BYTES: Final = 3 * 1024 * 1024  # for responses that have no pages

_FRAMING_BYTES: Final = 5  # the tag and length of one element of a repeated field


def batches[M: Message](messages: Iterable[M]) -> Iterator[list[M]]:
    """Splits messages into lists that each fit into one response. There is always at least one list."""
    batch: list[M] = []
    total = 0
    for message in messages:
        size = message.ByteSize() + _FRAMING_BYTES
        if batch and total + size > RESPONSE_BYTES:
            yield batch
            batch, total = [], 0
        batch.append(message)
        total += size
    yield batch


class PageBuilder[M: Message]:
    """Collects the messages of one page. `slots` is the number of jobs that it may still take."""

    def __init__(self, size: int) -> None:
        self.messages: list[M] = []
        self.slots = size
        self._bytes = 0

    def add(self, message: M) -> bool:
        """Adds a message, or returns False if the page is full. The first one always fits."""
        size = message.ByteSize() + _FRAMING_BYTES
        if not self.slots or (self.messages and self._bytes + size > PAGE_BYTES):
            return False
        self.messages.append(message)
        self._bytes += size
        self.slots -= 1
        return True

    def fill(self, load: Callable[..., Page], before: int, convert: Callable[[Job], M | None]) -> int:
        """Adds stored jobs, and returns the `before` of the next page, or 0 if no job is left.

        `load` is Jobs.list with its filters bound. Jobs for which `convert` returns None take no room, so neither the
        page nor its end shows the jobs of others. This method blocks, so call it in a thread.
        """
        skipped = 0
        while True:
            batch = load(before=before, limit=min(min(self.slots, len(self.messages) + 1) + skipped + 1, BATCH))
            for job in batch.jobs:
                if (message := convert(job)) is None:
                    skipped += 1
                elif not self.add(message):
                    return job.number + 1
            before = batch.before
            if not before:
                return 0
