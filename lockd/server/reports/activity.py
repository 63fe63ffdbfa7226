"""Counts grants, waits and held locks in equal intervals of a period."""

from bisect import bisect_right
from itertools import accumulate, pairwise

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

    def averages(self) -> list[float]:
        """Returns the average number of spans in progress during each interval."""
        return [
            level + (partial_ms / (end - start) if end > start else 0)
            for (start, end), level, partial_ms in zip(
                pairwise(self._edges), accumulate(self._level_changes), self._partial_ms, strict=False
            )
        ]


def activity(selection: Selection, from_unix_ms: int, until_unix_ms: int, buckets: int) -> Steps[pb.ActivityResponse]:
    """Returns the activity of the selected spans. The Unix times are those of the selection's period."""
    source = selection.source
    starts = [from_unix_ms + (until_unix_ms - from_unix_ms) * index // buckets for index in range(buckets)]
    edges = [*map(source.clock_ms, starts), selection.period.until_ms]
    holds, waits = _Counts(edges), _Counts(edges)
    yield from holds.add(selection.holds)
    yield from waits.add(selection.waits)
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
            complete=source.is_complete_from(edges[index]),
        )
        yield
    return response
