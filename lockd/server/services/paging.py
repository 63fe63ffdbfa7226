"""Splits long lists into pages of a size that every client accepts. gRPC clients accept 4 MiB by default."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate

from google.protobuf.message import Message

from lockd.access.validation import bounded

LIMIT, LIMIT_MAX = 100, 1000
"""The default page size, and the largest one of the calls that do not go through the log."""

BYTES_MAX = 1024 * 1024
"""One list in a response ends before it exceeds this many bytes, but always keeps its first entry."""


def page_size(requested: int) -> int:
    """Returns the page size for a request's `limit`. Raises Refused if that is too large."""
    return bounded("limit", requested, default=LIMIT, most=LIMIT_MAX)


def fitting[M: Message](entries: Iterable[M]) -> list[M]:
    """Returns the leading entries that fit in one list. Pass a generator, so that the others are never built."""
    found: list[M] = []
    total = 0
    for entry in entries:
        total += entry.ByteSize()
        if found and total > BYTES_MAX:
            break
        found.append(entry)
    return found


def fitting_names(names: Sequence[str]) -> Sequence[str]:
    """Returns the leading names that fit in one list."""
    totals = list(accumulate(map(len, map(str.encode, names))))
    return names[: max(1, bisect_right(totals, BYTES_MAX))]
