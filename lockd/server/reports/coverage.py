"""Describes what a response does not know about its period, and when the cluster had no leader."""

from collections.abc import Iterator
from heapq import nlargest

from lockd.history.coverage import unknown
from lockd.server.reports.source import Selection
from lockd_client.proto import lockd_pb2 as pb

OUTAGES_MAX = 100

GAPS_MAX = 100
"""Gaps with the same reason are joined if less than this fraction of the period lies between them."""

_REASONS = {"expired": pb.GAP_EXPIRED, "missing": pb.GAP_MISSING, "dropped": pb.GAP_DROPPED}


def coverage(selection: Selection) -> pb.Coverage:
    """Returns the coverage of a selection. Call it last, because counting the routine holds can add gaps."""
    start, end = selection.unix_period
    found = pb.Coverage(from_unix_ms=start, until_unix_ms=end, standby_waits=selection.standby_waits)
    latest: dict[pb.GapReason, pb.HistoryGap] = {}
    for since, until, reason in sorted(_gaps(selection)):
        if reason == pb.GAP_EXPIRED:
            found.kept_since_unix_ms = until
        if reason != pb.GAP_REFUSALS:
            found.complete_since_unix_ms = max(found.complete_since_unix_ms, until)
        if since >= end or until < start:
            continue
        gap = latest.get(reason)
        if gap is None or since - gap.until_unix_ms > (end - start) // GAPS_MAX:
            gap = latest[reason] = found.gaps.add(from_unix_ms=max(since, start), reason=reason)
        gap.until_unix_ms = max(gap.until_unix_ms, min(until, end))
    found.complete = latest.keys() <= {pb.GAP_REFUSALS}

    outages = [each for each in _outages(selection) if each.from_unix_ms < end and each.until_unix_ms > start]
    longest = nlargest(OUTAGES_MAX, outages, key=lambda each: (each.ongoing, each.until_unix_ms - each.from_unix_ms))
    found.outages.extend(sorted(longest, key=lambda each: each.from_unix_ms))
    found.total_outages = len(outages)
    return found


def _gaps(selection: Selection) -> Iterator[tuple[int, int, pb.GapReason]]:
    """Yields the Unix times and the reason of each gap in the selection's scope, including those outside its period."""
    source = selection.source
    unix_ms = source.calendar.unix_ms
    for gap in unknown(source.view, selection.scope.beginnings):
        # The Unix time at which the cluster began is lost with its oldest history.
        yield unix_ms(gap.from_ms) if gap.from_ms > 0 else 0, unix_ms(gap.until_ms), _REASONS[gap.reason]
    for reason, (from_ms, until_ms) in selection.omitted.items():
        yield unix_ms(from_ms), unix_ms(until_ms), reason
    if since_ms := source.view.summary.refusals_since_ms:
        yield 0, unix_ms(since_ms), pb.GAP_REFUSALS
    start, end = selection.unix_period
    if any(not each.is_certain and each.from_unix_ms <= start and end <= each.until_unix_ms for each in source.outages):
        yield start, end, pb.GAP_MISSING  # If a wall clock was wrong, this period's rows are under other times.
    if not source.is_current:
        yield source.view.head.wall_ms, source.now_unix_ms, pb.GAP_NO_CONTACT


def _outages(selection: Selection) -> Iterator[pb.Outage]:
    source = selection.source
    for each in source.outages:
        yield pb.Outage(from_unix_ms=each.from_unix_ms, until_unix_ms=each.until_unix_ms, certain=each.is_certain)
    if not source.has_leader and source.view.head.wall_ms:
        yield pb.Outage(from_unix_ms=source.view.head.wall_ms, until_unix_ms=source.now_unix_ms, ongoing=True)
