"""Labels a client's callers, so that the cluster can support re-entrant locks and detect deadlocks.

The cluster calls such a label an agent. Two threads must never get the same label, or one would seem to wait for a lock
that it holds itself. So labels are never reused, unlike thread idents, and a forked child gets new ones.
"""

import os
from collections.abc import Callable
from itertools import count
from typing import Protocol

from lockd_client._runtime import process

numbers = count(1)
_prefixes: list[str] = []  # Threads that race to choose one all use the first.
process.after_fork(_prefixes.clear)


def process_label() -> str:
    """Returns the part of a label that identifies this process. It is chosen at first use, not at import."""
    process.notice_fork()
    if not _prefixes:
        _prefixes.append(os.urandom(6).hex())
    return _prefixes[0]


def independent_label() -> str:
    """Returns a new label, for a hold that belongs to no thread or task."""
    return f"{process_label()}/independent-{next(numbers)}"


class Agents(Protocol):
    """The labels of a client's callers, which are either threads or tasks."""

    def label(self) -> str:
        """Returns the label of the caller."""

    def lifetime(self) -> Callable[[], bool]:
        """Returns a function with which any thread can tell whether the caller is still running."""
