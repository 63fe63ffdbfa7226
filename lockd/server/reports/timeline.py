"""Arranges the spans of a period in rows, and merges those that are too short or too many to draw."""

from bisect import insort
from dataclasses import dataclass
from itertools import compress
from operator import itemgetter

from lockd.server.reports.memory import Memory
from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Claim, Period, Span
from lockd.server.reports.steps import Steps, batches, smallest
from lockd_client.proto import lockd_pb2 as pb

BARS_MAX = 8_000
"""A response has at most this many spans and groups of merged spans."""

BAR_BYTES = 300
"""A row whose bars are larger than this on average gets fewer of them, so that a response stays below 3 MB."""

ROW_BYTES = 100
"""The estimated memory for one row, apart from its spans."""

SHARDS = 4
"""The rows are spread over this many dicts. Growing a single dict to 200,000 rows blocks the node for 10 to 60 ms."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """Says which rows a timeline has, and how finely they are drawn. The substring filters must be case-folded."""

    by_owner: bool
    name_contains: str
    owner_contains: str
    offset: int
    limit: int
    columns: int
    owner: str | None = None
    """The exact owner label to include, which may be empty. None includes all owners."""


class _Lanes:
    """Assigns either the holds or the waits to rows. A set of locks can be in several rows.

    There can be as many rows as spans, and only one page is shown. So it uses flat lists, not an object for each row.
    """

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._spans: list[Span] = memory.new_list()
        self._labels: list[str] = memory.new_list()
        """The label of the row for each of the spans."""
        self.total_ms: list[dict[str, int]] = [memory.own({}) for _ in range(SHARDS)]
        """The time of the spans in each row, in the shard that the hash of its label selects."""

    def __len__(self) -> int:
        return sum(map(len, self.total_ms))

    def add(self, labels: list[str], spans: list[Span], period: Period) -> None:
        """Adds each span to the row with the corresponding label."""
        shards, rows_before = self.total_ms, len(self)
        for label, time_ms in zip(labels, period.times_of(spans), strict=True):
            total_ms = shards[hash(label) % SHARDS]
            total_ms[label] = total_ms.get(label, 0) + time_ms
        self._labels += labels
        self._spans += spans
        self._memory.add(ROW_BYTES * (len(self) - rows_before) + 16 * len(spans))

    def of_rows(self, labels: list[str]) -> Steps[dict[str, list[Span]]]:
        """Returns the spans of each of these rows."""
        found: dict[str, list[Span]] = {label: self._memory.new_list() for label in labels}
        for own, spans in zip(batches(self._labels), batches(self._spans), strict=True):
            for label, span in zip(own, spans, strict=True):
                if label in found:
                    found[label].append(span)
            yield
        return found


@dataclass(slots=True)
class _Cell:
    """Sums up spans that began close together. The times are clipped to the period."""

    first: Span
    began_ms: int
    ended_ms: int
    count: int = 0
    total_ms: int = 0
    failures: int = 0


def timeline(selection: Selection, layout: Layout) -> Steps[pb.TimelineResponse]:
    """Returns one page of the rows of the selected spans."""
    holds = yield from _lanes(selection, selection.holds, layout)
    waits = yield from _lanes(selection, selection.waits, layout)
    shards = list(zip(holds.total_ms, waits.total_ms, strict=True))
    for held_ms, waited_ms in shards:
        for labels in batches(waited_ms):
            held_ms.update({label: 0 for label in labels if label not in held_ms})
            yield

    ranks = (
        (-waited_ms.get(label, 0), -time_ms, label)
        for held_ms, waited_ms in shards
        for label, time_ms in held_ms.items()
    )
    page = (yield from smallest(ranks, layout.offset + layout.limit, tuple))[layout.offset :]
    labels = [label for _, _, label in page]
    held, waited = (yield from holds.of_rows(labels)), (yield from waits.of_rows(labels))
    response = pb.TimelineResponse(total_rows=len(holds))
    lanes: list[tuple[pb.TimelineRow, list[Span]]] = []
    for minus_waited_ms, minus_held_ms, label in page:
        row = response.rows.add(
            label=label,
            holds=len(held[label]),
            held_ms=-minus_held_ms,
            waits=len(waited[label]),
            waited_ms=-minus_waited_ms,
        )
        lanes += [(row, held[label]), (row, waited[label])]

    # The short lanes come first, so that the bars that they do not need are left for the long ones.
    lanes.sort(key=lambda lane: len(lane[1]))
    bars_left = BARS_MAX
    for index, (row, spans) in enumerate(lanes):
        bars_left -= yield from _draw(selection, layout, row, spans, bars_left // (len(lanes) - index))
    for row in response.rows:
        row.spans.sort(key=lambda span: span.began_ms)
        row.merged.sort(key=lambda merged: merged.began_unix_ms)
        response.merged_spans += row.holds + row.waits - len(row.spans)
        yield
    return response


def _lanes(selection: Selection, spans: list[Span], layout: Layout) -> Steps[_Lanes]:
    """Assigns the spans that pass the filters to rows."""
    lanes = _Lanes(selection.source.memory)
    for batch in batches(spans):
        lanes.add(*_labelled(_of_owners(batch, layout), layout), selection.period)
        yield
    return lanes


def _labelled(spans: list[Span], layout: Layout) -> tuple[list[str], list[Span]]:
    """Returns the label of each row that these spans belong to, and the span for each of those labels."""
    part = layout.name_contains
    if layout.by_owner:
        if part:
            spans = [span for span in spans if any(part in claim.name.casefold() for claim in span.claims)]
        return [span.labels.owner for span in spans], spans
    names = [claim.name for span in spans for claim in span.claims]
    if len(names) > len(spans):  # A set may have a lock and a tree lock of the same name, which share one row.
        pairs = [(name, span) for span in spans for name in {claim.name for claim in span.claims}]
        names, spans = [name for name, _ in pairs], [span for _, span in pairs]
    if part:
        matches = [part in name.casefold() for name in names]
        return list(compress(names, matches)), list(compress(spans, matches))
    return names, spans


def _of_owners(spans: list[Span], layout: Layout) -> list[Span]:
    """Returns the spans that pass the filters on the owner."""
    if layout.owner is not None:
        spans = [span for span in spans if span.labels.owner == layout.owner]
    if layout.owner_contains:
        spans = [span for span in spans if layout.owner_contains in span.labels.owner.casefold()]
    return spans


def _draw(selection: Selection, layout: Layout, row: pb.TimelineRow, spans: list[Span], allowed: int) -> Steps[int]:
    """Adds the spans of one lane to its row as at most `allowed` bars, and returns how much of that it has used."""
    source, period = selection.source, selection.period
    column_ms = max(1, (period.until_ms - period.from_ms) // layout.columns)
    bars = allowed
    while True:
        single, cells = yield from _merge(spans, period, column_ms, bars)
        messages: list[pb.Span] = []
        size = 0
        for span in single:
            messages.append(source.message(span, _claim_shown(span, row.label, layout)))
            size += messages[-1].ByteSize()
            yield
        if size <= allowed * BAR_BYTES or bars == 1:
            break
        bars //= 2
    row.spans.extend(messages)
    for cell in cells:
        row.merged.add(
            kind=pb.SPAN_WAIT if cell.first.is_wait else pb.SPAN_HOLD,
            began_unix_ms=source.calendar.unix_ms(cell.began_ms),
            ended_unix_ms=source.calendar.unix_ms(cell.ended_ms),
            count=cell.count,
            total_ms=cell.total_ms,
            failures=cell.failures,
        )
        yield
    return min(allowed, max(len(single), size // BAR_BYTES) + len(cells))


def _claim_shown(span: Span, label: str, layout: Layout) -> Claim:
    """Returns the claim that represents a span in the row with this label."""
    if layout.by_owner:
        return next(claim for claim in span.claims if layout.name_contains in claim.name.casefold())
    return next(claim for claim in span.claims if claim.name == label)


def _merge(spans: list[Span], period: Period, column_ms: int, bars: int) -> Steps[tuple[list[Span], list[_Cell]]]:
    """Reduces spans to at most this many bars. Returns the spans that stay single, and the groups of the others.

    Spans that are at least one column long stay single, longest first. The others are grouped by the column in which
    they begin, and neighbouring columns are joined until the groups fit.
    """
    from_ms, until_ms = period
    single = yield from _longest(spans, period, column_ms, bars if len(spans) <= bars else bars // 2)
    kept = set(single)
    cells: dict[int, _Cell] = {}
    released = pb.EVENT_RELEASED
    for batch in batches(spans):
        for span in batch:
            if span in kept:
                continue
            began_ms = span.began_ms if span.began_ms > from_ms else from_ms
            ended_ms = span.ended_ms if span.ended_ms < until_ms else until_ms
            column = (began_ms - from_ms) // column_ms
            cell = cells.get(column)
            if cell is None:
                cell = cells[column] = _Cell(span, began_ms, ended_ms)
            if began_ms < cell.began_ms:
                cell.began_ms = began_ms
            if ended_ms > cell.ended_ms:
                cell.ended_ms = ended_ms
            cell.count += 1
            cell.total_ms += ended_ms - began_ms
            if span.end != released and ended_ms < until_ms and span.failed:
                cell.failures += 1
        # Joining after each batch gives the same groups as joining at the end, and creates far fewer cells.
        while len(cells) > bars - len(single):
            cells = yield from _join_neighbours(cells)
            column_ms *= 2
        yield
    single += [cell.first for cell in cells.values() if cell.count == 1]
    return single, [cell for cell in cells.values() if cell.count > 1]


def _longest(spans: list[Span], period: Period, least_ms: int, count: int) -> Steps[list[Span]]:
    """Returns up to `count` spans that last at least `least_ms`, in descending order of their time in the period."""
    best: list[tuple[int, Span]] = []
    for batch in batches(spans if count else ()):
        for span in [span for span in batch if span.ended_ms - span.began_ms >= least_ms]:
            insort(best, (-period.time_of(span), span), key=itemgetter(0))
        if len(best) >= count:
            del best[count:]
            least_ms = max(least_ms, period.time_of(best[-1][1]) + 1)  # A shorter span cannot displace any of these.
        yield
    return [span for _, span in best]


def _join_neighbours(cells: dict[int, _Cell]) -> Steps[dict[int, _Cell]]:
    """Joins the cells of each pair of columns, which halves the resolution."""
    joined: dict[int, _Cell] = {}
    for batch in batches(cells.items()):
        for column, cell in batch:
            other = joined.setdefault(column // 2, cell)
            if other is not cell:
                other.began_ms, other.ended_ms = min(other.began_ms, cell.began_ms), max(other.ended_ms, cell.ended_ms)
                other.count += cell.count
                other.total_ms += cell.total_ms
                other.failures += cell.failures
        yield
    return joined
