"""Finds the holds and earlier waiters that were in the way of one wait."""

from lockd.history.records import Row
from lockd.server.reports.blame import Blame, milliseconds
from lockd.server.reports.coverage import coverage
from lockd.server.reports.source import Selection, Source
from lockd.server.reports.spans import Period, Scope, Span
from lockd.server.reports.steps import Steps, batches, smallest
from lockd_client.proto import lockd_pb2 as pb


def blockers(source: Source, request: pb.BlockersRequest, visible: Scope, limit: int) -> Steps[pb.BlockersResponse]:
    """Returns who was in the way of the requested wait, looking only at the `visible` locks.

    The wait is found even if its host only stood by, because the history of a lock lists such waits.
    """

    def is_requested(row: Row) -> bool:
        return row.began_ms == request.began_ms and row.owner == request.owner

    began_ms = min(request.began_ms, source.now_ms)
    of_name = Selection(source, Scope(name=request.name), Period(began_ms, began_ms + 1))
    yield from of_name.load(is_requested)
    found = yield from _find(of_name, request)
    if found is None:
        return pb.BlockersResponse(coverage=coverage(of_name))

    # The waiters ahead can lead to any other lock, so all visible locks are read.
    selection = Selection(source, visible, Period(began_ms, max(found.ended_ms, began_ms + 1)))
    yield from selection.load(is_requested)
    wait = yield from _find(selection, request)
    if wait is None:  # The name is above the caller's prefixes, and the wait was not for a tree lock.
        return pb.BlockersResponse(coverage=coverage(of_name))
    response = pb.BlockersResponse(
        coverage=coverage(selection),
        wait=source.message(wait, next(claim for claim in wait.claims if claim.name == request.name)),
    )
    yield from _add_holders(response, selection, wait, limit)
    yield from _add_ahead(response, selection, wait, limit)
    yield from selection.clear()
    return response


def _find(selection: Selection, request: pb.BlockersRequest) -> Steps[Span | None]:
    """Returns the requested wait. If several match, it returns the longest."""
    found: list[Span] = []
    for waits in batches(selection.waits):
        for wait in waits:
            is_match = wait.began_ms == request.began_ms and wait.labels.owner == request.owner
            if is_match and any(claim.name == request.name for claim in wait.claims):
                found.append(wait)
        yield
    return max(found, key=lambda wait: wait.ended_ms, default=None)


def _add_holders(response: pb.BlockersResponse, selection: Selection, wait: Span, limit: int) -> Steps[None]:
    yield from Blame(selection, only=wait).run()
    holders: list[Span] = []
    caused = 0
    for holds in batches(selection.holds):
        holders += [hold for hold in holds if hold.caused]
        caused += sum(hold.caused for hold in holds)
        yield
    response.total_holders = len(holders)
    response.unattributed_ms = wait.time_ms - milliseconds(caused)
    for hold in (yield from smallest(holders, limit, lambda hold: (-hold.caused, hold.token))):
        response.holders.append(selection.source.message(hold, hold.contending(wait.claims)))
        response.holders[-1].caused_wait_ms = milliseconds(hold.caused)
        yield


def _add_ahead(response: pb.BlockersResponse, selection: Selection, wait: Span, limit: int) -> Steps[None]:
    ahead: list[Span] = []
    for other in selection.waits:
        if other.began_ms < wait.began_ms < other.ended_ms and other.contending(wait.claims):
            ahead.append(other)
        yield
    response.total_ahead = len(ahead)
    for other in (yield from smallest(ahead, limit, lambda other: (other.began_ms, other.ended_ms))):
        response.ahead.append(selection.source.message(other, other.contending(wait.claims)))
        yield
