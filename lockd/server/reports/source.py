"""Reads the spans of a period from a node's history and from its current holds and waiters."""

from collections.abc import Iterable, Iterator
from itertools import islice

from google.protobuf.message import DecodeError

from lockd.machine.commands import Mode, Want
from lockd.machine.state import State
from lockd.proto import log_pb2
from lockd.raft.errors import CodecError
from lockd.raft.history import coverage
from lockd.raft.history.pruning import KEPT_MS
from lockd.raft.history.records import ROWS, STORED_MODES, WAITS, Cursor, cursor_of_end, decode_number, number_of
from lockd.raft.history.view import HistoryView
from lockd.server.reports.spans import Claim, Claims, Labels, Period, Scope, Span
from lockd.server.reports.steps import BATCH, Memory, Steps, batches, discard
from lockd_client.proto import lockd_pb2 as pb

SPAN_BYTES = 300
"""The estimated memory for one span, including what a computation adds to it."""

SHARED_VALUE_BYTES = 500
"""The estimated memory for one distinct Claim or Labels, apart from its text."""

SKIP_ROWS = 64
"""After this many consecutive rows that are too old, seeking to the next lock is cheaper than reading on."""

_MODES = {Mode.EXCLUSIVE: (pb.EXCLUSIVE, False), Mode.SHARED: (pb.SHARED, False)}
"""For each mode of the state machine, this has the mode of a claim and whether it is for a tree."""

_STORED_MODES = {number: mode for mode, number in STORED_MODES.items()}
_ENDS = {
    log_pb2.RELEASED: pb.EVENT_RELEASED,
    log_pb2.EXPIRED: pb.EVENT_EXPIRED,
    log_pb2.BROKEN: pb.EVENT_BROKEN,
    log_pb2.LEFT: pb.EVENT_LEFT,
}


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
        self._labels: dict[tuple[str, ...], Labels] = {}
        self._waited_since: dict[int, int] = {}
        """The start of the wait for each fencing token that was granted after one."""
        self._sets_seen: set[int] = set()
        self._counted = 0

    def load(self) -> Steps[None]:
        """Reads the spans. Raises Refused if they need too much memory, and CodecError if a row is damaged."""
        for batch in batches(self.source.view.scan(WAITS)):
            self._waited_since.update({number_of(key): decode_number(data) for key, data in batch})
            yield
        yield from self._load_current()
        for prefix in self.scope.prefixes:
            yield from self._load_rows(ROWS + prefix.encode())
        for name in self.scope.single_names:
            yield from self._load_rows(ROWS + name.encode() + b"\0")
        yield from discard(self._waited_since)

    def discard(self) -> Steps[None]:
        for items in (self.holds, self.waits, self.claims, self._labels):
            yield from discard(items)

    def _load_current(self) -> Steps[None]:
        now_ms, in_progress = self.source.now_ms, pb.EVENT_UNSPECIFIED
        for holds in batches(self.source.holds):
            for hold in holds:
                if claims := self._claims_of(hold.wants):
                    texts = hold.owner, hold.key.caller, hold.reason
                    self._add_hold(claims, texts, hold.token, hold.acquired_ms, now_ms, in_progress)
            yield from self._pause()
        for waiters in batches(self.source.waiters):
            for waiter in waiters:
                if waiter.since_ms < self.period.until_ms and (claims := self._claims_of(waiter.wants)):
                    labels = self._shared_labels((waiter.owner, waiter.key.caller, waiter.reason))
                    self.waits.append(Span(True, claims, labels, 0, waiter.since_ms, now_ms, in_progress))
            yield from self._pause()

    def _load_rows(self, prefix: bytes) -> Steps[None]:
        """Reads the stored rows whose keys have this prefix. They are sorted by lock, and then newest first."""
        view, (from_ms, until_ms), parse = self.source.view, self.period, log_pb2.Past.FromString
        oldest_ms = max(from_ms, view.head.clock_ms - KEPT_MS)
        oldest_number = cursor_of_end("", view.head.first).key[-8:]
        rows: Iterator[tuple[bytes, bytes]] = view.scan(prefix)
        lock, plain, too_old = b"", None, 0
        while batch := list(islice(rows, BATCH)):
            for key, data in batch:
                if key[:-9] != lock:
                    lock, plain, too_old = key[:-9], None, 0
                if too_old or key[-8:] > oldest_number:
                    too_old += 1
                    continue
                try:
                    row = parse(data)
                    ended_ms = row.ended_ms
                    if not ended_ms and row.at:
                        if row.at.startswith(self.scope.prefixes):
                            continue
                        row = parse(view.get(cursor_of_end(row.at, Cursor.of_key(key).revision).key) or b"")
                        ended_ms = row.ended_ms
                except DecodeError as error:
                    raise CodecError(f"a row of the history of {Cursor.of_key(key).name!r}: {error}") from error
                if ended_ms < oldest_ms:
                    too_old = 1
                    continue
                began_ms, token = row.since_ms, row.token
                if began_ms >= until_ms and self._waited_since.get(token, began_ms) >= until_ms:
                    continue
                if row.wants:
                    claims = self._claims_of_row(key, row)
                elif (claims := plain) is None:
                    claims = plain = self._claims_of([Want(lock[len(ROWS) :].decode(), Mode.EXCLUSIVE)])
                if claims:
                    self._add_row(claims, row, token, began_ms, ended_ms)
            if too_old >= SKIP_ROWS:
                rows = view.scan(prefix, lock + b"\1")
            yield from self._pause()
        yield

    def _add_row(self, claims: Claims, row: log_pb2.Past, token: int, began_ms: int, ended_ms: int) -> None:
        texts: tuple[str, ...] = row.owner, row.identity, row.reason
        end, why = _ENDS[row.end], row.why
        if why or end == pb.EVENT_BROKEN:
            texts += (why, row.by or row.by_identity)
        if token:
            self._add_hold(claims, texts, token, began_ms, ended_ms, end)
        else:
            self.waits.append(Span(True, claims, self._shared_labels(texts), 0, began_ms, ended_ms, end))

    def _add_hold(
        self, claims: Claims, texts: tuple[str, ...], token: int, began_ms: int, ended_ms: int, end: pb.EventKind
    ) -> None:
        """Adds a hold and the wait that preceded it, each only if it overlaps the period."""
        from_ms, until_ms = self.period
        labels = self._labels.get(texts) or self._shared_labels(texts)
        if began_ms < until_ms:
            self.holds.append(Span(False, claims, labels, token, began_ms, ended_ms, end))
        since_ms = self._waited_since.get(token)
        if since_ms is not None and since_ms < until_ms and began_ms >= from_ms:
            labels = self._shared_labels(texts[:3])
            self.waits.append(Span(True, claims, labels, token, since_ms, began_ms, pb.EVENT_GRANTED))

    def _claims_of_row(self, key: bytes, row: log_pb2.Past) -> Claims:
        """Returns the claims of a stored row, or none if it is a set that was already found under another name."""
        if len(row.wants) > 1:
            if number_of(key) in self._sets_seen:
                return ()
            self._sets_seen.add(number_of(key))
        return self._claims_of([Want(want.name, _STORED_MODES[want.mode]) for want in row.wants])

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
        if len(found) == 1:
            return found[0]
        self.source.memory.add(8 * len(found))
        return tuple(alone[0] for alone in found)

    def _shared_labels(self, texts: tuple[str, ...]) -> Labels:
        labels = self._labels.get(texts)
        if labels is None:
            self.source.memory.add(SHARED_VALUE_BYTES + sum(map(len, texts)))
            labels = self._labels[texts] = Labels(*texts)
        return labels

    def _pause(self) -> Steps[None]:
        """Counts the memory of the spans that were added since the last pause, and pauses."""
        count = len(self.holds) + len(self.waits)
        self.source.memory.add(SPAN_BYTES * (count - self._counted))
        self._counted = count
        yield
