"""Defines spans, which are the holds and waits that all reports are computed from."""

from typing import NamedTuple

from msgspec import Struct

from lockd_client.proto import lockd_pb2 as pb

TIMED_OUT = "timed out"
"""The history gives this reason for a wait that reached its timeout."""


class Claim(Struct, frozen=True, gc=False):
    """Names one lock of a request, or one prefix if `tree` is true."""

    name: str
    mode: pb.Mode
    """EXCLUSIVE, SHARED or SLOTS."""
    tree: bool = False

    def contends_with(self, other: Claim) -> bool:
        """Returns whether one claim can make the other wait, as is the case for two claims on a semaphore's slots."""
        if self.mode == other.mode == pb.SHARED:
            return False
        return (
            self.name == other.name
            or (self.tree and other.name.startswith(self.name))
            or (other.tree and self.name.startswith(other.name))
        )


Claims = tuple[Claim, ...]


class Labels(Struct, frozen=True, gc=False):
    """Contains the texts of a row. Spans with equal texts share one instance."""

    owner: str
    identity: str
    reason: str
    why: str
    by: str


class Span(Struct, gc=False, eq=False):
    """Describes one hold or one wait. Times are on the cluster's clock, and are not clipped to a period."""

    is_wait: bool
    claims: Claims
    """The request's locks, without those that are outside the scope of the report."""
    labels: Labels
    token: int
    began_ms: int
    ended_ms: int
    """The time at which it ended, or the present time if it is still in progress."""
    end: pb.EventKind
    time_ms: int = 0
    """Its time within the period of the report, including outages."""
    refused: int = 0
    """The number of attempts that this hold turned away."""
    caused: int = 0
    """The waiting time that is attributed to this hold, in units of 1/blame.SCALE ms."""

    @property
    def timed_out(self) -> bool:
        return self.end == pb.EVENT_LEFT and self.labels.why == TIMED_OUT

    @property
    def failed(self) -> bool:
        """Whether this is a wait that timed out, or a hold that expired or was broken."""
        return self.timed_out if self.is_wait else self.end in (pb.EVENT_EXPIRED, pb.EVENT_BROKEN)

    def contending(self, others: Claims) -> Claim | None:
        """Returns the first of this span's claims that contends with one of the others, if there is one."""
        return next((claim for claim in self.claims if any(map(claim.contends_with, others))), None)


class Refusal(Struct, gc=False):
    """Describes equal attempts that were turned away at about the same time."""

    claims: Claims
    owner: str
    """The owner label of the first attempt."""
    attempts: int
    first_ms: int
    last_ms: int
    holders: tuple[Span, ...] = ()


class Period(NamedTuple):
    """A period on the cluster's clock, which includes its start but not its end."""

    from_ms: int
    until_ms: int

    def column_of(self, time_ms: int, columns: int) -> int:
        """Returns which of this many equal parts of the period contains a time."""
        return (time_ms - self.from_ms) * columns // max(1, self.until_ms - self.from_ms)

    def overlap_ms(self, began_ms: int, ended_ms: int) -> int:
        """Returns how much of an overlapping range lies within the period."""
        from_ms, until_ms = self
        return (ended_ms if ended_ms < until_ms else until_ms) - (began_ms if began_ms > from_ms else from_ms)


class Scope(NamedTuple):
    """Selects the locks that start with one of `prefixes` or are called `name`, and the tree locks above them."""

    prefixes: tuple[str, ...] = ()
    """No prefix may start with another."""
    name: str = ""

    @property
    def beginnings(self) -> tuple[str, ...]:
        """The texts with which the selected names begin."""
        return (*self.prefixes, self.name) if self.name else self.prefixes

    def includes(self, name: str) -> bool:
        return name.startswith(self.prefixes) or name == self.name

    def is_beneath(self, prefix: str) -> bool:
        return any(text.startswith(prefix) for text in self.beginnings)

    def covers(self, claim: Claim) -> bool:
        return self.includes(claim.name) or (claim.tree and self.is_beneath(claim.name))
