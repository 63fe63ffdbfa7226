"""Arranges the spans of a period in rows, and merges those that are too short or too many to draw."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from lockd.server.reports.blame import SCALE, Blame, milliseconds
from lockd.server.reports.refusals import RefusalGroup, causes
from lockd.server.reports.routine import Total, list_routine
from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Claim, Period, Refusal, Span
from lockd.server.reports.steps import Steps, batches, smallest
from lockd_client.proto import lockd_pb2 as pb

BARS_MAX = 8_000
"""A response has at most this many spans and groups of merged spans."""

BAR_BYTES = 300
"""A row whose bars are larger than this on average gets fewer of them, so that a response stays below 3 MB."""

REFUSALS_MAX = 800
"""A response has at most this many groups of refused attempts."""

ROUTINE_ROWS_MAX = 20
ROUTINE_COLUMNS = 100

ROW_BYTES = 400
"""The estimated memory for one row, apart from its spans."""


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

    def has_owner(self, owner: str) -> bool:
        return self.owner in (None, owner) and self.owner_contains in owner.casefold()

    def has_name(self, claim: Claim) -> bool:
        return self.name_contains in claim.name.casefold()


@dataclass(slots=True)
class _Row:
    """Collects what belongs to one lock or owner. A set of locks can be in several rows."""

    holds: list[Span] = field(default_factory=list)
    waits: list[Span] = field(default_factory=list)
    refusals: list[tuple[Refusal, Claim, list[Span]]] = field(default_factory=list)
    held_ms: int = 0
    waited: int = 0
    """The time that was waited, in units of 1/SCALE ms."""
    refused: int = 0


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
    response = pb.TimelineResponse()
    yield from _add_routine(response, selection, layout)
    rows = yield from _rows(selection, layout)
    response.total_rows = len(rows)
    ranks = ((-milliseconds(row.waited), -row.refused, -row.held_ms, label) for label, row in rows.items())
    page = [label for *_, label in (yield from smallest(ranks, layout.offset + layout.limit, tuple))[layout.offset :]]
    columns = min(layout.columns, REFUSALS_MAX // max(1, sum(bool(rows[label].refused) for label in page)))
    lanes: list[tuple[pb.TimelineRow, list[Span]]] = []
    for label in page:
        found = rows[label]
        row = response.rows.add(
            label=label,
            holds=len(found.holds),
            held_ms=found.held_ms,
            waits=len(found.waits),
            waited_ms=milliseconds(found.waited),
            refused=found.refused,
        )
        row.refusals.extend((yield from _refusal_groups(selection, found, columns)))
        lanes += [(row, found.holds), (row, found.waits)]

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


def _add_routine(response: pb.TimelineResponse, selection: Selection, layout: Layout) -> Steps[None]:
    """Adds the routine holds to the selection, or else their totals to the response."""
    period, unix_ms = selection.period, selection.source.calendar.unix_ms
    parts: defaultdict[str, dict[int, Total]] = defaultdict(dict)

    def add(part: str, total: Total) -> None:
        holds, held_ms = total.within(*period)
        from_ms, until_ms = max(total.from_ms, period.from_ms), min(total.until_ms, period.until_ms)
        column = period.column_of(from_ms, ROUTINE_COLUMNS)
        cell = parts[part].get(column, Total(0, 0, from_ms, until_ms))
        parts[part][column] = Total(
            cell.holds + holds, cell.held_ms + held_ms, min(cell.from_ms, from_ms), max(cell.until_ms, until_ms)
        )

    yield from list_routine(selection, layout.name_contains, add)
    if layout.offset or layout.owner is not None or layout.owner_contains:
        return
    busiest = yield from smallest(
        parts, ROUTINE_ROWS_MAX, lambda part: -sum(each.holds for each in parts[part].values())
    )
    for part in busiest:
        row = response.routine.add(label=part)
        for _, cell in sorted(parts[part].items()):
            row.holds += cell.holds
            row.held_ms += cell.held_ms
            row.merged.add(
                kind=pb.SPAN_HOLD,
                began_unix_ms=unix_ms(cell.from_ms),
                ended_unix_ms=unix_ms(cell.until_ms),
                count=cell.holds,
                total_ms=cell.held_ms,
            )
        yield


def _rows(selection: Selection, layout: Layout) -> Steps[dict[str, _Row]]:
    """Assigns the spans and refusals that pass the filters to rows."""

    def new_row() -> _Row:
        selection.source.reserve(ROW_BYTES)
        return _Row()

    rows: defaultdict[str, _Row] = defaultdict(new_row)
    for hold in selection.holds:
        for label in _labels(hold, layout):
            rows[label].holds.append(hold)
            rows[label].held_ms += hold.time_ms
        yield
    blame = Blame(selection)
    if not layout.by_owner and (yield from _has_waits_of_sets(selection)):
        yield from blame.run()
    for wait in selection.waits:
        for label, waited in _parts(wait, layout, blame).items():
            rows[label].waits.append(wait)
            rows[label].waited += waited
        yield
    for refusal in selection.refusals:
        for label, (claim, holders) in _places(refusal, layout).items():
            rows[label].refusals.append((refusal, claim, holders))
            rows[label].refused += refusal.attempts
        yield
    return rows


def _labels(span: Span, layout: Layout) -> set[str]:
    """Returns the labels of the rows that a span belongs to."""
    if not layout.has_owner(span.labels.owner):
        return set()
    return {span.labels.owner if layout.by_owner else claim.name for claim in span.claims if layout.has_name(claim)}


def _has_waits_of_sets(selection: Selection) -> Steps[bool]:
    for waits in batches(selection.waits):
        if any(len(wait.claims) > 1 for wait in waits):
            return True
        yield
    return False


def _parts(wait: Span, layout: Layout, blame: Blame) -> Mapping[str, int]:
    """Returns the labels of the rows that a wait belongs to, each with its part of the time, as in the report."""
    labels = _labels(wait, layout)
    if layout.by_owner or len(wait.claims) == 1:
        return dict.fromkeys(labels, SCALE * wait.time_ms)
    parts: Counter[str] = Counter()
    for claim, waited in blame.divide(wait).items():
        if claim.name in labels:
            parts[claim.name] += waited
    return parts


def _places(refusal: Refusal, layout: Layout) -> dict[str, tuple[Claim, list[Span]]]:
    """Returns the labels of the rows that a refusal belongs to, each with the lock and the holds to show there."""
    places: dict[str, tuple[Claim, list[Span]]] = {}
    for claim, hold in causes(refusal):
        owner = hold.labels.owner if hold and layout.has_owner(hold.labels.owner) else refusal.owner
        if layout.has_name(claim) and layout.has_owner(owner):
            _, holders = places.setdefault(owner if layout.by_owner else claim.name, (claim, []))
            holders += [hold] if hold else []
    return places


def _refusal_groups(selection: Selection, row: _Row, columns: int) -> Steps[list[pb.Refusals]]:
    """Groups the refusals of a row by the column in which they begin."""
    groups: dict[int, RefusalGroup] = {}
    for refusal, claim, holders in row.refusals:
        column = selection.period.column_of(refusal.first_ms, columns)
        groups.setdefault(column, RefusalGroup(claim, refusal)).add(refusal, holders)
        yield
    messages: list[pb.Refusals] = []
    for column in sorted(groups):
        message = groups[column].message(selection.source)
        if message.holds:
            message.holder.CopyFrom(pb.Span(owner=message.holder.owner, token=message.holder.token))
        messages.append(message)
        yield
    return messages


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
        return next(filter(layout.has_name, span.claims))
    return next(claim for claim in span.claims if claim.name == label)


def _merge(spans: list[Span], period: Period, column_ms: int, bars: int) -> Steps[tuple[list[Span], list[_Cell]]]:
    """Reduces spans to at most this many bars. Returns the spans that stay single, and the groups of the others.

    Spans that are at least one column long stay single, longest first. The others are grouped by the column in which
    they begin, and neighbouring columns are joined until the groups fit.
    """
    from_ms, until_ms = period
    count = bars if len(spans) <= bars else bars // 2
    longest = yield from smallest(spans, count, lambda span: -span.time_ms)
    single = [span for span in longest if max(span.time_ms, span.ended_ms - span.began_ms) >= column_ms]
    kept = set(single)
    cells: dict[int, _Cell] = {}
    for batch in batches(spans):
        for span in batch:
            if span in kept:
                continue
            began_ms, ended_ms = max(span.began_ms, from_ms), min(span.ended_ms, until_ms)
            column = (began_ms - from_ms) // column_ms
            cell = cells.get(column)
            if cell is None:
                cell = cells[column] = _Cell(span, began_ms, ended_ms)
            cell.began_ms, cell.ended_ms = min(cell.began_ms, began_ms), max(cell.ended_ms, ended_ms)
            cell.count += 1
            cell.total_ms += span.time_ms
            if ended_ms < until_ms and span.failed:
                cell.failures += 1
        # Joining after each batch gives the same groups as joining at the end, and creates far fewer cells.
        while len(cells) > bars - len(single):
            cells = yield from _join_neighbours(cells)
            column_ms *= 2
        yield
    single += [cell.first for cell in cells.values() if cell.count == 1]
    return single, [cell for cell in cells.values() if cell.count > 1]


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
