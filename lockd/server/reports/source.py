"""Reads the spans of a period from a node's history and from its current holds and waiters."""

from collections.abc import Iterator, Sequence
from itertools import chain, compress, islice
from operator import not_

from lockd.machine.commands import Mode
from lockd.machine.state import State
from lockd.machine.tables import Hold, Waiter
from lockd.raft.history import coverage
from lockd.raft.history.records import STORED_ENDS, STORED_MODES
from lockd.raft.history.scan import Locks, Rows, Scan, Texts, Wants, locks_of
from lockd.raft.history.view import HistoryView
from lockd.server.reports.memory import Memory
from lockd.server.reports.spans import Claim, Claims, Labels, Period, Scope, Span
from lockd.server.reports.steps import Steps, batches, discard
from lockd.server.services.translate import EVENT_KINDS
from lockd_client.proto import lockd_pb2 as pb

SPAN_BYTES = 300
"""The estimated memory for one span, including what a computation adds to it."""

CLAIM_BYTES = 150
"""The estimated memory for the claim of a single exclusive lock, apart from its name."""

SPECIAL_CLAIM_BYTES = 400
"""The estimated memory for any other distinct claim, apart from its name."""

LABELS_BYTES = 200
"""The estimated memory for one instance of Labels, apart from its text."""

LABELS_REMEMBERED = 10_000
"""The table of shared labels is cleared when it has more entries than this, unless their texts are long.

If every job has its own owner label, a large table costs time and saves nothing.
"""

LONG_LABELS_BYTES = 200

_MODES = {
    STORED_MODES[Mode.EXCLUSIVE]: (pb.EXCLUSIVE, False),
    STORED_MODES[Mode.SHARED]: (pb.SHARED, False),
    STORED_MODES[Mode.SLOTS]: (pb.SLOTS, False),
    STORED_MODES[Mode.EXCLUSIVE_TREE]: (pb.EXCLUSIVE, True),
    STORED_MODES[Mode.SHARED_TREE]: (pb.SHARED, True),
}
"""For each stored mode, this has the mode of a claim and whether it is for a tree."""

_ENDS = {stored: EVENT_KINDS[kind] for kind, stored in STORED_ENDS.items()} | {None: pb.EVENT_UNSPECIFIED}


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
        self.holds: list[Span] = source.memory.new_list()
        self.waits: list[Span] = source.memory.new_list()
        self.special_claims: dict[Claim, Claim] = source.memory.own({})
        """Maps each claim of a set, shared lock, semaphore or tree lock to its shared instance."""
        self._labels: dict[Texts, Labels] = source.memory.own({})
        self._label_bytes = 0
        self._scan = Scan(source.view, *period)
        source.memory.own(self._scan.waited_since)

    def load(self) -> Steps[None]:
        """Reads the spans. Raises Refused if they need too much memory, and CodecError if a row is damaged."""
        yield from self._scan.load_waits()
        for rows in chain(self._current_rows(), self._scan.rows(self.scope.prefixes, self.scope.single_names)):
            if rows is not None:
                count = len(self.holds) + len(self.waits)
                yield from self._add(rows)
                self.source.memory.add(SPAN_BYTES * (len(self.holds) + len(self.waits) - count))
            yield
        yield from discard(self._scan.waited_since)

    def _current_rows(self) -> Iterator[Rows]:
        """Yields batches of the holds and waits that are in progress."""
        for holds in batches(self.source.holds):
            yield self._in_progress(holds, [hold.token for hold in holds], [hold.acquired_ms for hold in holds])
        for batch in batches(self.source.waiters):
            waiters = [waiter for waiter in batch if waiter.since_ms < self.period.until_ms]
            yield self._in_progress(waiters, [0] * len(waiters), [waiter.since_ms for waiter in waiters])

    def _in_progress(self, requests: Sequence[Hold | Waiter], tokens: list[int], began_ms: list[int]) -> Rows:
        locks = [locks_of(request.wants) for request in requests]
        texts = [(request.owner, request.key.caller, request.reason, "", "") for request in requests]
        return Rows(locks, texts, tokens, began_ms, [self.source.now_ms] * len(requests), [None] * len(requests))

    def _add(self, rows: Rows) -> Steps[None]:
        """Adds the span of each row and the wait that preceded a hold, each only if it overlaps the period."""
        claims = yield from self._claims(rows.locks)
        if not all(claims):
            rows = Rows._make(list(compress(column, claims)) for column in rows)
            claims = list(filter(None, claims))
        labels, ends = self._shared_labels(rows.texts), map(_ENDS.__getitem__, rows.ends)
        spans = list(map(Span, map(not_, rows.tokens), claims, labels, rows.tokens, rows.began_ms, rows.ended_ms, ends))

        (from_ms, until_ms), waited_since = self.period, self._scan.waited_since
        self.holds += [span for span in spans if span.token and span.began_ms < until_ms]
        for span in [span for span in spans if span.token in waited_since or span.is_wait]:
            if span.is_wait:
                self.waits.append(span)
            elif (since_ms := waited_since[span.token]) < until_ms and span.began_ms >= from_ms:
                asked = span.labels
                if asked.why or asked.by:  # These say how the hold ended, and do not apply to its wait.
                    (asked,) = self._shared_labels([(asked.owner, asked.identity, asked.reason, "", "")])
                self.waits.append(Span(True, span.claims, asked, span.token, since_ms, span.began_ms, pb.EVENT_GRANTED))

    def _claims(self, column: list[Locks]) -> Steps[list[Claims]]:
        """Returns the claims of each row that are in the scope. Equal requests in a batch share one tuple."""
        claims: dict[Locks, Claims] = dict.fromkeys(column, ())
        names = self.scope.covered_names([locks for locks in claims if isinstance(locks, str)])
        for wants in [locks for locks in claims if not isinstance(locks, str)]:
            claims[wants] = self._special(wants)
            yield
        exclusive = pb.EXCLUSIVE
        claims |= {name: (Claim(name, exclusive),) for name in names}
        self.source.memory.add(CLAIM_BYTES * len(names) + sum(map(len, names)))
        return list(map(claims.__getitem__, column))

    def _special(self, wants: Wants) -> Claims:
        """Returns the claims in the scope, and adds them to `special_claims` unless just one exclusive lock remains."""
        claims = [claim for name, mode in wants if self.scope.covers(claim := Claim(name, *_MODES[mode]))]
        if len(claims) == 1 and claims[0].mode == pb.EXCLUSIVE and not claims[0].tree:
            self.source.memory.add(CLAIM_BYTES + len(claims[0].name))
            return (claims[0],)
        known = self.special_claims
        new = [claim for claim in claims if claim not in known]
        self.source.memory.add(8 * len(claims) + sum([SPECIAL_CLAIM_BYTES + len(claim.name) for claim in new]))
        known.update(zip(new, new, strict=True))
        return tuple([known[claim] for claim in claims])

    def _shared_labels(self, column: list[Texts]) -> list[Labels]:
        """Returns the Labels for each of these texts. Equal texts usually share one object."""
        known = self._labels
        if len(known) > LABELS_REMEMBERED and self._label_bytes < LONG_LABELS_BYTES * len(known):
            known.clear()
            self._label_bytes = 0
        count = len(known)
        labels = [known.get(texts) or known.setdefault(texts, Labels(*texts)) for texts in column]
        if new := len(known) - count:
            text_bytes = len("".join(chain.from_iterable(islice(reversed(known), new))))
            self._label_bytes += text_bytes
            self.source.memory.add(LABELS_BYTES * new + text_bytes)
        return labels
