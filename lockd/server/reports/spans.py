"""Defines spans, which are the holds and waits that all reports are computed from.

A report may have hundreds of thousands of these objects. They are hidden from the garbage collector (`gc=False`), which
would otherwise block the node for tens of milliseconds to visit them.
"""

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

    def contends_with(self, other: "Claim") -> bool:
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
    """Holds the texts of a span. Spans with equal texts usually share one instance."""

    owner: str
    identity: str
    reason: str
    why: str = ""
    by: str = ""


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
    caused: int = 0
    """The waiting time that is attributed to this hold, in units of 1/blame.SCALE ms."""

    @property
    def timed_out(self) -> bool:
        return self.end == pb.EVENT_LEFT and self.labels.why == TIMED_OUT

    @property
    def failed(self) -> bool:
        """Whether this is a wait that timed out, or a hold that expired or was broken."""
        return self.timed_out if self.is_wait else self.end in (pb.EVENT_EXPIRED, pb.EVENT_BROKEN)


class Period(NamedTuple):
    """A period on the cluster's clock, which includes its start but not its end."""

    from_ms: int
    until_ms: int

    def time_of(self, span: Span) -> int:
        """Returns how many milliseconds of an overlapping span lie within the period."""
        from_ms, until_ms = self
        began_ms, ended_ms = span.began_ms, span.ended_ms
        return (ended_ms if ended_ms < until_ms else until_ms) - (began_ms if began_ms > from_ms else from_ms)

    def times_of(self, spans: list[Span]) -> list[int]:
        """Returns time_of() for each span, without the cost of a call for each."""
        from_ms, until_ms = self
        return [
            (span.ended_ms if span.ended_ms < until_ms else until_ms)
            - (span.began_ms if span.began_ms > from_ms else from_ms)
            for span in spans
        ]


class Scope(NamedTuple):
    """Selects the locks that start with one of `prefixes` or are called `name`, and the tree locks above them."""

    prefixes: tuple[str, ...] = ()
    """No prefix may start with another."""
    name: str = ""

    def covers(self, claim: Claim) -> bool:
        if claim.name.startswith(self.prefixes) or claim.name == self.name:
            return True
        return claim.tree and any(below.startswith(claim.name) for below in (*self.prefixes, self.name))

    def covered_names(self, names: list[str]) -> list[str]:
        """Returns those names of ordinary locks that are in the scope."""
        prefixes, own = self
        return [name for name in names if name.startswith(prefixes) or name == own]

    @property
    def single_names(self) -> list[str]:
        """The names outside `prefixes` under which the history may have rows in this scope."""
        above = {text[:length] for text in (*self.prefixes, self.name) for length in range(1, len(text) + 1)}
        return sorted(above.difference(self.prefixes))
