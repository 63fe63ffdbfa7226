"""Records of the calls that test clients made, and checks that the locks they were granted never overlapped.

Times are readings of `time.monotonic()`, which all processes on one machine share.
"""

import itertools
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Grant:
    """A lock that the cluster granted to a test client. For a set of locks, `name` is the first name."""

    name: str
    token: int
    answered: float
    """When the client received the grant."""
    released: float | None = None
    """When the client sent its unlock request, or None if it never did."""
    asked: float = 0.0
    """When the client sent its lock request."""


@dataclass
class Tally:
    """Counts the calls of one or more test clients, and lists their grants and failures."""

    grants: list[Grant] = field(default_factory=list)
    refusals: int = 0
    """The number of lock requests that found the lock held."""
    calls: int = 0
    unknown: int = 0
    """The number of calls that were retried because their outcome was unknown."""
    unavailable: int = 0
    """The number of calls that were retried because the cluster was unavailable."""
    withdrawn: int = 0
    """The number of calls that were retried under a new request ID, because the old one had been withdrawn."""
    failed: list[str] = field(default_factory=list)
    longest_s: float = 0.0
    """How long the slowest call took, including its retries."""

    @classmethod
    def from_json(cls, fields: dict[str, Any]) -> "Tally":
        """Rebuilds a tally that another process encoded with `dataclasses.asdict`."""
        return cls(**{**fields, "grants": [Grant(**grant) for grant in fields["grants"]]})

    @property
    def retries(self) -> int:
        return self.unknown + self.unavailable + self.withdrawn

    def add(self, other: "Tally") -> None:
        self.grants += other.grants
        self.failed += other.failed
        for name in ("refusals", "calls", "unknown", "unavailable", "withdrawn"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.longest_s = max(self.longest_s, other.longest_s)


def check_grants(grants: list[Grant]) -> None:
    """Asserts that fencing tokens are unique, and that each lock had one holder at a time, with rising tokens."""
    tokens = [grant.token for grant in grants]
    assert len(set(tokens)) == len(tokens), "a token was given out twice"
    by_name: dict[str, list[Grant]] = {}
    for grant in sorted(grants, key=lambda grant: grant.answered):
        by_name.setdefault(grant.name, []).append(grant)
    for one_name in by_name.values():
        for before, after in itertools.pairwise(one_name):
            assert before.released is not None, f"{after} although {before} was never released"
            assert before.released <= after.answered, f"two held {after.name} at once: {before}, {after}"
            assert before.token < after.token, f"{after.name}: token {after.token} came after {before.token}"


class Ledger:
    """Checks grants batch by batch and keeps only the latest one for each lock, so that a run can be of any length."""

    def __init__(self) -> None:
        self.grants = 0
        """The number of grants that have been checked."""
        self._latest: dict[str, Grant] = {}
        self._deferred: list[Grant] = []
        self._checked_at, self._last_answered = 0.0, 0.0
        self._highest_token = 0

    @property
    def held(self) -> dict[str, int]:
        """The fencing tokens of the checked grants that were never released, by lock name."""
        return {name: grant.token for name, grant in self._latest.items() if grant.released is None}

    def check(self, grants: list[Grant], collected_at: float) -> float:
        """Checks a batch of grants, and returns the longest interval in which no lock was granted.

        `collected_at` is when the collection of the batch began. Later grants are deferred to the next batch, because
        other clients may not have reported theirs from the same time yet.
        """
        known = sorted([*self._deferred, *grants], key=lambda grant: grant.answered)
        batch = [grant for grant in known if grant.answered < collected_at]
        self._deferred = known[len(batch) :]
        check_grants([*self._latest.values(), *batch])
        stale = [grant for grant in batch if grant.asked > self._checked_at and grant.token <= self._highest_token]
        assert not stale, f"token {self._highest_token} was given out before {stale[0]} was asked for"
        self._latest |= {grant.name: grant for grant in batch}
        answered = [*([self._last_answered] if self._last_answered else []), *(grant.answered for grant in batch)]
        self._highest_token = max([self._highest_token, *(grant.token for grant in batch)])
        self._last_answered, self._checked_at = max(answered, default=0.0), collected_at
        self.grants += len(batch)
        return max((after - before for before, after in itertools.pairwise(answered)), default=0.0)
