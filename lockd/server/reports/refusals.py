"""Sums up the attempts that were turned away, by the lock that they wanted and the holder that was in the way."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from lockd.server.reports.source import Selection, Source
from lockd.server.reports.spans import Claim, Refusal, Span
from lockd.server.reports.steps import Steps, smallest
from lockd_client.proto import lockd_pb2 as pb


class RefusalGroup:
    """Sums up some refusals, and the holds that caused them."""

    def __init__(self, claim: Claim, first: Refusal) -> None:
        self._claim, self._first, self._last_ms = claim, first, first.last_ms
        self._by_hold = Counter[Span]()
        self.attempts = 0

    def add(self, refusal: Refusal, holders: list[Span]) -> None:
        self.attempts += refusal.attempts
        self._last_ms = max(self._last_ms, refusal.last_ms)
        if refusal.first_ms < self._first.first_ms:
            self._first = refusal
        for hold in holders:
            self._by_hold[hold] += refusal.attempts

    def message(self, source: Source) -> pb.Refusals:
        worst = max(self._by_hold, key=self._by_hold.__getitem__, default=None)
        return pb.Refusals(
            name=self._claim.name,
            tree=self._claim.tree,
            attempts=self.attempts,
            first_unix_ms=source.calendar.unix_ms(self._first.first_ms),
            last_unix_ms=source.calendar.unix_ms(self._last_ms),
            first_owner=self._first.owner,
            holder=source.message(worst, worst.contending((self._claim,))) if worst else None,
            holds=len(self._by_hold),
        )


def causes(refusal: Refusal) -> Iterator[tuple[Claim, Span | None]]:
    """Yields each hold that was in the way with the lock that it blocked, or else the first lock without a hold."""
    for hold in refusal.holders:
        yield next((claim for claim in refusal.claims if hold.contending((claim,))), refusal.claims[0]), hold
    if not refusal.holders:
        yield refusal.claims[0], None


def add_refusals(response: pb.ReportResponse, selection: Selection, limit: int) -> Steps[None]:
    """Adds the refusals to a report. An attempt counts once in the totals, and once for each owner in its way."""
    groups: dict[tuple[str, bool, str | None], RefusalGroup] = {}
    for refusal in selection.refusals:
        response.totals.refused += refusal.attempts
        holders: defaultdict[RefusalGroup, list[Span]] = defaultdict(list)
        for claim, hold in causes(refusal):
            key = claim.name, claim.tree, hold.labels.owner if hold else None
            if key not in groups:
                groups[key] = RefusalGroup(claim, refusal)
            holders[groups[key]] += [hold] if hold else []
        for group, holds in holders.items():
            group.add(refusal, holds)
        yield
    response.totals.refusal_groups = len(groups)
    for _, group in (yield from smallest(groups.items(), limit, lambda item: (-item[1].attempts, item[0][0]))):
        response.refusals.append(group.message(selection.source))
        yield
