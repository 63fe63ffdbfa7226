"""Keeps track of the requests to servers that a job is waiting for, so that `stalls` can look into the slow ones."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from lockd.workflows.databases.address import Address


@dataclass(frozen=True, slots=True, eq=False)
class Wait:
    """One request that has not been answered yet. `server` is a database, or the description of a web service."""

    server: Address | str
    connection_id: int = 0
    """The server's number for the connection, or 0 while it is being opened."""
    statement: str | bytes = field(default="", repr=False)
    since: float = field(default_factory=time.monotonic)
    is_in_use: bool = False
    """Whether this stands for repeated attempts to lock the tables of a database that others are using."""
    is_for_checkpoint: bool = False
    """Whether this stands for repeated attempts to move a SQLite file's write-ahead log into the file."""


@dataclass(slots=True)
class Waits:
    """The unanswered requests of one step, from all of its threads."""

    pending: set[Wait] = field(default_factory=set)
    stalled: Wait | None = None
    """The request that has been reported as stalled."""
    on_answer: Callable[[], None] = lambda: None
    """Is called when that request is answered, before its thread goes on."""


current_waits: ContextVar[Waits | None] = ContextVar("waits", default=None)


@contextmanager
def waiting(wait: Wait) -> Iterator[None]:
    """Lists a request as unanswered during the `with` block. Outside of a step, it does nothing."""
    waits = current_waits.get() or Waits()
    waits.pending.add(wait)
    try:
        yield
    finally:
        waits.pending.discard(wait)
    if wait is waits.stalled:
        waits.on_answer()


def is_stalled() -> bool:
    """Returns whether the step that this thread works for has been reported as stalled."""
    waits = current_waits.get()
    return waits is not None and waits.stalled is not None
