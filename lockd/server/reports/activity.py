"""Counts grants, waits and held locks in equal intervals of a period."""

from bisect import bisect_right
from itertools import accumulate, pairwise

from lockd.server.reports.coverage import coverage
from lockd.server.reports.routine import Total, count_routine
from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Span
from lockd.server.reports.steps import Steps, batches
from lockd_client.proto import lockd_pb2 as pb


class _Counts:
    """Counts the spans of one kind for each interval between the `edges`, which are times on the cluster's clock."""

    def __init__(self, edges: list[int]) -> None:
        self._edges = edges
        self.began = [0] * len(edges)
        self.failed = {end: [0] * len(edges) for end in (pb.EVENT_LEFT, pb.EVENT_EXPIRED, pb.EVENT_BROKEN)}
        # A span's start adds one to the level of all later intervals, and adds the remaining time to its own interval.
        # Its end subtracts the same. The work is thus the same however many intervals the span covers.
        self._level_changes = [0] * (len(edges) + 1)
        self._partial_ms = [0] * len(edges)

    def add(self, spans: list[Span]) -> Steps[None]:
        edges, changes, partial_ms = self._edges, self._level_changes, self._partial_ms
        for batch in batches(spans):
            for span in batch:
                following = bisect_right(edges, span.began_ms)
                changes[following] += 1
                if following:
                    self.began[following - 1] += 1
                    partial_ms[following - 1] += edges[following] - span.began_ms
                following = bisect_right(edges, span.ended_ms)
                if following < len(edges):
                    changes[following] -= 1
                    partial_ms[following - 1] -= edges[following] - span.ended_ms
                    if span.end in self.failed and span.failed:
                        self.failed[span.end][following - 1] += 1
            yield

    def add_total(self, total: Total) -> None:
        """Adds routine holds, which cover few intervals. A single one is granted in the interval of its start."""
        edges = self._edges
        first = bisect_right(edges, total.from_ms) - 1
        for index in range(max(0, first), min(len(edges) - 1, bisect_right(edges, total.until_ms))):
            holds, held_ms = total.within(edges[index], edges[index + 1])
            self.began[index] += holds if total.holds > 1 else index == first
            self._partial_ms[index] += held_ms

    def averages(self) -> list[float]:
        """Returns the average number of spans in progress during each interval."""
        return [
            level + (partial_ms / (end - start) if end > start else 0)
            for (start, end), level, partial_ms in zip(
                pairwise(self._edges), accumulate(self._level_changes), self._partial_ms, strict=False
            )
        ]


def activity(selection: Selection, buckets: int) -> Steps[pb.ActivityResponse]:
    """Returns the activity of the selected spans and routine holds."""
    source, (from_unix_ms, until_unix_ms) = selection.source, selection.unix_period
    starts = [from_unix_ms + (until_unix_ms - from_unix_ms) * index // buckets for index in range(buckets)]
    edges = [*map(source.clock_ms, starts), selection.period.until_ms]
    holds, waits = _Counts(edges), _Counts(edges)
    yield from holds.add(selection.holds)
    yield from waits.add(selection.waits)
    yield from count_routine(selection, edges, holds.add_total)
    gaps = [gap for gap in coverage(selection).gaps if gap.reason != pb.GAP_REFUSALS]
    ends = [*starts[1:], until_unix_ms]
    response = pb.ActivityResponse()
    for index, (held, waiting) in enumerate(zip(holds.averages(), waits.averages(), strict=True)):
        response.buckets.add(
            from_unix_ms=starts[index],
            grants=holds.began[index],
            waits=waits.began[index],
            timeouts=waits.failed[pb.EVENT_LEFT][index],
            expiries=holds.failed[pb.EVENT_EXPIRED][index],
            breaks=holds.failed[pb.EVENT_BROKEN][index],
            held=held,
            waiting=waiting,
            complete=not any(gap.from_unix_ms < ends[index] and gap.until_unix_ms >= starts[index] for gap in gaps),
        )
        yield
    return response
