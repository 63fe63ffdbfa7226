"""Defines what test clients record about their calls. `checker.py` checks those records against each other.

Times are readings of `time.monotonic()`, which all processes on one machine share.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple


@dataclass(slots=True)
class Hold:
    """A period in which a client relied on a lock. It is empty if the lock was lost before it could be used."""

    names: Sequence[str]
    """The resources that the lock protects, such as its own names or the slots of a semaphore."""
    token: int
    """The fencing token, or 0 for a Redis client, which has none."""
    start: float
    end: float = math.inf
    asked: float = 0.0
    """When the client sent its lock request."""
    owner: str = ""
    shared: bool = False
    continues: bool = False
    """Whether this is a later period of a hold that has already been recorded."""


class Attempt(NamedTuple):
    """One call to do work that should succeed only once.

    The outcome "unknown" means that the work finished, but its success was not acknowledged. "skipped" means that the
    caller was told that the work was done. `token` is then that of the success, or 0 if the caller was not told it.
    """

    name: str
    key: str
    token: int
    outcome: Literal["failed", "succeeded", "unknown", "skipped"]


class Seen(NamedTuple):
    """An event that a watcher of all locks has received. `wants` tells for each name whether it is shared.

    The kind "COMPACTED" means that the watcher was told that it has missed events, and resumes after `revision`.
    """

    watcher: str
    revision: int
    kind: str
    token: int
    owner: str
    wants: dict[str, bool]


@dataclass
class Tally:
    """Counts the calls of one or more test clients, and lists what they observed."""

    holds: list[Hold] = field(default_factory=list)
    notices: list[Hold] = field(default_factory=list)
    """For each lost lock, the period from when it was last owned until its holder was notified."""
    attempts: list[Attempt] = field(default_factory=list)
    events: list[Seen] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    tolerated: int = 0
    """The number of rounds that ended with an error that their workload allows."""
    refusals: int = 0
    """The number of lock requests that found the lock held."""
    calls: int = 0
    unknown: int = 0
    """The number of calls that were retried because their outcome was unknown."""
    unavailable: int = 0
    """The number of calls that were retried because the cluster was unavailable."""
    withdrawn: int = 0
    """The number of calls that were retried under a new request ID, because the old one had been withdrawn."""
    longest_s: float = 0.0
    """How long the slowest call took, including its retries."""

    @classmethod
    def from_json(cls, fields: dict[str, Any]) -> Tally:
        """Rebuilds a tally that another process encoded with `dataclasses.asdict`."""
        tally = cls(**fields)
        tally.holds = [Hold(**each) for each in fields["holds"]]
        tally.notices = [Hold(**each) for each in fields["notices"]]
        tally.attempts = [Attempt(*each) for each in fields["attempts"]]
        tally.events = [Seen(*each) for each in fields["events"]]
        return tally

    @property
    def retries(self) -> int:
        return self.unknown + self.unavailable + self.withdrawn

    def add(self, other: Tally) -> None:
        self.holds += other.holds
        self.notices += other.notices
        self.attempts += other.attempts
        self.events += other.events
        self.failed += other.failed
        self.add_counts(other)

    def add_counts(self, other: Tally) -> None:
        for name in ("tolerated", "refusals", "calls", "unknown", "unavailable", "withdrawn"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.longest_s = max(self.longest_s, other.longest_s)
