"""Reads the spans of a period from a node's history and from its current holds and waiters."""

from collections.abc import Iterable, Iterator
from itertools import chain

from lockd.machine.commands import Mode, Want
from lockd.machine.state import State
from lockd.raft.history import coverage
from lockd.raft.history.scan import Row, Scan
from lockd.raft.history.view import HistoryView
from lockd.server.reports.spans import Claim, Claims, Labels, Period, Scope, Span
from lockd.server.reports.steps import Memory, Steps, batches, discard
from lockd.server.services.translate import EVENT_KINDS
from lockd_client.proto import lockd_pb2 as pb

SPAN_BYTES = 300
"""The estimated memory for one span, including what a computation adds to it."""

SHARED_VALUE_BYTES = 500
"""The estimated memory for one distinct Claim or Labels, apart from its text."""

_MODES = {
    Mode.EXCLUSIVE: (pb.EXCLUSIVE, False),
    Mode.SHARED: (pb.SHARED, False),
    Mode.SLOTS: (pb.SLOTS, False),
    Mode.EXCLUSIVE_TREE: (pb.EXCLUSIVE, True),
    Mode.SHARED_TREE: (pb.SHARED, True),
}
"""For each mode of the state machine, this has the mode of a claim and whether it is for a tree."""

_ENDS = EVENT_KINDS | {None: pb.EVENT_UNSPECIFIED}


class Source:
    """Holds a consistent view of a node's past and present. Create it on the event loop, and use it in any thread."""

    def __init__(self, view: HistoryView, state: State, now_unix_ms: int) -> None:
        self.view, self.memory = view, Memory()
        self.holds, self.waiters = list(state.holds.values()), list(state.waiters.values())
        self._node_unix_ms = now_unix_ms

    def open(self) -> Steps[None]:
        """Reads the clocks and the extent of the history. This must run before any other method."""
        self.calendar = coverage.Calendar(self.view, self._node_unix_ms)
        yield
        self._complete_since_ms = coverage.complete_since_ms(self.view)
        self._kept_since_ms = coverage.kept_since_ms(self.view)
        # The clock of an idle cluster does not advance, and the leader's wall clock may be ahead of this node's. One is
        # added so that a period that ends now includes the latest entry.
        self.now_ms = max(self.view.head.clock_ms, self.calendar.clock_ms(self._node_unix_ms)) + 1
        self.now_unix_ms = self.calendar.unix_ms(self.now_ms)

    def clock_ms(self, unix_ms: int) -> int:
        """Converts a Unix time to the cluster's clock. A time in the future becomes the present."""
        return self.now_ms if unix_ms >= self.now_unix_ms else min(self.now_ms, self.calendar.clock_ms(unix_ms))

    def is_complete_from(self, clock_ms: int) -> bool:
        return not self._complete_since_ms or clock_ms > self._complete_since_ms

    def coverage(self, from_unix_ms: int, until_unix_ms: int) -> pb.Coverage:
        """Describes how complete the history of this period is."""
        unix_ms = self.calendar.unix_ms
        return pb.Coverage(
            from_unix_ms=from_unix_ms,
            until_unix_ms=until_unix_ms,
            complete=self.is_complete_from(self.clock_ms(from_unix_ms)),
            complete_since_unix_ms=unix_ms(self._complete_since_ms) if self._complete_since_ms else 0,
            kept_since_unix_ms=unix_ms(self._kept_since_ms) if self._kept_since_ms else 0,
        )

    def message(self, span: Span, claim: Claim | None = None) -> pb.Span:
        """Converts a span to its message, in which a set of locks is represented by `claim` or else by its first."""
        claim, labels = claim or span.claims[0], span.labels
        return pb.Span(
            kind=pb.SPAN_WAIT if span.is_wait else pb.SPAN_HOLD,
            name=claim.name,
            mode=claim.mode,
            tree=claim.tree,
            other_names=len(span.claims) - 1,
            owner=labels.owner,
            identity=labels.identity,
            reason=labels.reason,
            token=span.token,
            began_ms=span.began_ms,
            began_unix_ms=self.calendar.unix_ms(span.began_ms),
            ended_unix_ms=self.calendar.unix_ms(span.ended_ms) if span.end else 0,
            duration_ms=span.ended_ms - span.began_ms,
            end=span.end,
            why=labels.why,
            by=labels.by,
        )


class Selection:
    """Collects the holds and waits in a scope that overlap a period. A set of locks is one span."""

    def __init__(self, source: Source, scope: Scope, period: Period) -> None:
        self.source, self.scope, self.period = source, scope, period
        self.holds: list[Span] = []
        self.waits: list[Span] = []
        self.claims: dict[Claim, Claims] = {}
        """Every claim of those spans, each with the tuple that all spans with only this claim share."""
        self.sets: list[Claims] = []
        """The claims of the spans that have more than one."""
        self._labels: dict[tuple[str, ...], Labels] = {}
        self._scan = Scan(source.view, *period)

    def load(self) -> Steps[None]:
        """Reads the spans. Raises Refused if they need too much memory, and CodecError if a row is damaged."""
        yield from self._scan.load_waits()
        for rows in chain(self._current_rows(), self._scan.rows(self.scope.prefixes, self.scope.single_names)):
            count = len(self.holds) + len(self.waits)
            self._add(rows)
            self.source.memory.add(SPAN_BYTES * (len(self.holds) + len(self.waits) - count))
            yield
        yield from discard(self._scan.waited_since)

    def discard(self) -> Steps[None]:
        for items in (self.holds, self.waits, self.sets, self.claims, self._labels):
            yield from discard(items)

    def _current_rows(self) -> Iterator[list[Row]]:
        """Yields batches of the holds and waits that are in progress."""
        now_ms = self.source.now_ms
        for holds in batches(self.source.holds):
            yield [
                (hold.wants, (hold.owner, hold.key.caller, hold.reason), hold.token, hold.acquired_ms, now_ms, None)
                for hold in holds
            ]
        for waiters in batches(self.source.waiters):
            yield [
                (waiter.wants, (waiter.owner, waiter.key.caller, waiter.reason), 0, waiter.since_ms, now_ms, None)
                for waiter in waiters
                if waiter.since_ms < self.period.until_ms
            ]

    def _add(self, rows: list[Row]) -> None:
        """Adds the span of each row and the wait that preceded a hold, each only if it overlaps the period."""
        from_ms, until_ms = self.period
        known_labels, waited_since = self._labels, self._scan.waited_since
        previous: tuple[Want, ...] = ()
        claims: Claims = ()
        for wants, texts, token, began_ms, ended_ms, kind in rows:
            if wants is not previous:
                previous, claims = wants, self._claims_of(wants)
            if not claims:
                continue
            labels = known_labels.get(texts) or self._shared_labels(texts)
            if not token:
                self.waits.append(Span(True, claims, labels, 0, began_ms, ended_ms, _ENDS[kind]))
                continue
            if began_ms < until_ms:
                self.holds.append(Span(False, claims, labels, token, began_ms, ended_ms, _ENDS[kind]))
            if token in waited_since and waited_since[token] < until_ms and began_ms >= from_ms:
                labels = self._shared_labels(texts[:3])
                self.waits.append(Span(True, claims, labels, token, waited_since[token], began_ms, pb.EVENT_GRANTED))

    def _claims_of(self, wants: Iterable[Want]) -> Claims:
        found: list[Claims] = []
        for want in wants:
            claim = Claim(want.name, *_MODES[want.mode])
            if claim not in self.claims:
                if not self.scope.covers(claim):
                    continue
                self.source.memory.add(SHARED_VALUE_BYTES + len(claim.name))
                self.claims[claim] = (claim,)
            found.append(self.claims[claim])
        if len(found) <= 1:
            return found[0] if found else ()
        self.source.memory.add(8 * len(found))
        self.sets.append(tuple(alone[0] for alone in found))
        return self.sets[-1]

    def _shared_labels(self, texts: tuple[str, ...]) -> Labels:
        labels = self._labels.get(texts)
        if labels is None:
            self.source.memory.add(SHARED_VALUE_BYTES + sum(map(len, texts)))
            labels = self._labels[texts] = Labels(*texts)
        return labels
