"""Computes the contention report of a period."""

from collections import Counter
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import asdict

from lockd.server.reports.blame import Blame, milliseconds
from lockd.server.reports.patterns import Contention, top_patterns
from lockd.server.reports.refusals import add_refusals
from lockd.server.reports.routine import Total, count_routine
from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Claim, Span
from lockd.server.reports.steps import Steps, batches, smallest
from lockd_client.proto import lockd_pb2 as pb

_Locks = dict[tuple[str, bool], Contention]
"""Maps a name, and whether it is the prefix of a tree lock, to its waits."""


class _Owner(Struct, gc=False):
    """Sums up the holds of one owner that made others wait."""

    worst: Span
    caused: int = 0
    holds: int = 0


def report(selection: Selection, limit: int) -> Steps[pb.ReportResponse]:
    """Returns the report on the selected spans, with at most `limit` rows in each list."""
    response = pb.ReportResponse()
    totals = response.totals
    blame = Blame(selection)
    yield from blame.run()
    locks, timeouts = yield from _sum_waits(selection, blame, totals)
    owners, expiries, breaks = yield from _sum_holds(selection, totals)
    totals.timeouts, totals.expiries, totals.breaks = len(timeouts), len(expiries), len(breaks)
    totals.contended_names, totals.blocking_owners = len(locks), len(owners)
    yield from _sum_routine(selection, totals)
    yield from add_refusals(response, selection, limit)

    for lock in (yield from smallest(locks.values(), limit, Contention.rank)):
        response.names.add(**asdict(lock))
    for pattern in (yield from top_patterns(locks.values(), limit)):
        response.patterns.add(**asdict(pattern))
    for label, owner in (yield from smallest(owners.items(), limit, lambda item: (-item[1].caused, item[0]))):
        worst = _message(selection, owner.worst, locks)
        worst.caused_wait_ms = milliseconds(owner.worst.caused)
        response.holders.add(owner=label, caused_wait_ms=milliseconds(owner.caused), holds=owner.holds, worst=worst)

    lists: list[tuple[list[Span], Callable[[Span], object], Callable[[pb.Span], None]]] = [
        (timeouts, lambda span: (span.began_ms - span.ended_ms, -span.ended_ms), response.timeouts.append),
        (expiries, lambda span: (-span.ended_ms, -span.token), response.expiries.append),
        (breaks, lambda span: (-span.ended_ms, -span.token), response.breaks.append),
    ]
    for spans, rank, append in lists:
        for span in (yield from smallest(spans, limit, rank)):
            append(_message(selection, span, locks))
    return response


def _sum_waits(selection: Selection, blame: Blame, totals: pb.ReportTotals) -> Steps[tuple[_Locks, list[Span]]]:
    """Adds the waits to the totals, and returns the locks that held up a request and the waits that timed out."""
    period, waited_ms = selection.period, 0
    locks: _Locks = {}
    timeouts: list[Span] = []
    parts_of_sets: Counter[Claim] = Counter()
    for waits in batches(selection.waits):
        for wait in waits:
            time_ms = wait.time_ms
            if outage_ms := selection.downtime.between(wait.began_ms, wait.ended_ms):
                totals.outage_wait_ms += outage_ms
            waited_ms += time_ms
            timed_out = wait.timed_out and wait.ended_ms < period.until_ms
            if timed_out:
                timeouts.append(wait)
            parts = blame.divide(wait) if len(wait.claims) > 1 else None
            for claim in parts or wait.claims:
                key = claim.name, claim.tree
                lock = locks.get(key)
                if lock is None:
                    lock = locks[key] = Contention(*key)
                lock.waits += 1
                lock.timeouts += timed_out
                lock.longest_wait_ms = max(lock.longest_wait_ms, time_ms)
                if parts:
                    parts_of_sets[claim] += parts[claim]
                else:
                    lock.waited_ms += time_ms
        yield
    totals.waits, totals.waited_ms = len(selection.waits), waited_ms
    for shares in batches(parts_of_sets.items()):
        for claim, scaled in shares:
            locks[claim.name, claim.tree].waited_ms += milliseconds(scaled)
        yield
    for keys in batches(list(locks)):
        for key in keys:
            if not locks[key].waited_ms:
                del locks[key]
        yield
    return locks, timeouts


def _sum_holds(
    selection: Selection, totals: pb.ReportTotals
) -> Steps[tuple[dict[str, _Owner], list[Span], list[Span]]]:
    """Adds the holds to the totals, and returns the owners that made others wait, the expiries and the breaks."""
    period, held_ms, caused = selection.period, 0, 0
    owners: dict[str, _Owner] = {}
    failed: dict[pb.EventKind, list[Span]] = {pb.EVENT_EXPIRED: [], pb.EVENT_BROKEN: []}
    for holds in batches(selection.holds):
        held_ms += sum(hold.time_ms for hold in holds)
        for hold in holds:
            if hold.end in failed and hold.ended_ms < period.until_ms:
                failed[hold.end].append(hold)
            if hold.caused:
                caused += hold.caused
                owner = owners.get(hold.labels.owner)
                if owner is None:
                    owner = owners[hold.labels.owner] = _Owner(hold)
                owner.caused += hold.caused
                owner.holds += 1
                if hold.caused > owner.worst.caused:
                    owner.worst = hold
        yield
    totals.holds, totals.held_ms = len(selection.holds), held_ms
    totals.unattributed_ms = totals.waited_ms - milliseconds(caused)
    return owners, failed[pb.EVENT_EXPIRED], failed[pb.EVENT_BROKEN]


def _sum_routine(selection: Selection, totals: pb.ReportTotals) -> Steps[None]:
    def add(total: Total) -> None:
        holds, held_ms = total.within(*selection.period)
        totals.holds += holds
        totals.held_ms += held_ms

    return count_routine(selection, selection.period, add)


def _message(selection: Selection, span: Span, locks: _Locks) -> pb.Span:
    """Converts a span to its message. A set is represented by the lock that was waited for longest."""
    keys = [(claim.name, claim.tree) for claim in span.claims]
    waited = [locks[key].waited_ms if key in locks else 0 for key in keys]
    return selection.source.message(span, span.claims[waited.index(max(waited))])
