"""Defines the interface through which a replica records the history of locks. `lockd.history` implements it."""

from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Protocol

from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from lockd.raft.journal import WriteBatch


class Recorder(Protocol):
    """Derives records from applied entries, which the replica writes in the same batch as the state."""

    needs_write: bool
    """Whether records are waiting for a write that no entry would cause."""

    def record(self, applied: Applied, state: State, wall_ms: int) -> None:
        """Notes the result of an entry that has just been applied, and the leader's wall clock in it."""

    def restart_at(self, state: State) -> None:
        """Continues from a state that has skipped entries, such as a snapshot's."""

    def take(self) -> dict[bytes, bytes | None]:
        """Returns the records for a write that includes the state."""

    def begin_long_write(self) -> None:
        """Announces a write that includes the state or reopens the store. A read could block until it ends."""

    def written(self) -> None:
        """Reports that the long write has ended, so that any records from take() are on disk."""

    def step(self, now: float, peers: set[int]) -> Coroutine[None, None, None] | None:
        """Does the scheduled work, and returns a background job if one is due. The job may fetch from `peers`."""

    def serve(self, sha256: bytes, offset: int) -> AsyncIterator[bytes] | None:
        """Returns the chunks that a peer's recorder has asked for, or None if the request is for a snapshot."""


type OpenRecorder = Callable[[State, WriteBatch, Callable[[], None]], Recorder]
"""Creates a recorder from the replica's loaded state, its write batch, and a function that wakes it."""
