"""Reads the routine holds of a period, which are short and were in nobody's way.

The history stores them in blocks, each for one minute and one first part of the name. A block's totals are enough
unless a prefix or a period selects only some of its holds. Only the totals remain of an old block.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from lockd.history.reading import blocks, routine_row
from lockd.history.records import Block, Brief
from lockd.server.reports.source import Selection
from lockd.server.reports.steps import Steps
from lockd_client.proto import lockd_pb2 as pb

LISTED_MAX = 20_000
"""A timeline reads at most this many routine holds individually."""


class Total(NamedTuple):
    """Sums up one or more holds between two times on the cluster's clock."""

    holds: int
    held_ms: int
    from_ms: int
    until_ms: int

    def within(self, from_ms: int, until_ms: int) -> tuple[int, int]:
        """Returns the holds and the time held in an overlapping period. Several holds count as evenly spread."""
        if from_ms <= self.from_ms and self.until_ms < until_ms:
            return self.holds, self.held_ms
        length_ms = max(1, self.until_ms - self.from_ms)
        start, end = max(0, from_ms - self.from_ms) / length_ms, min(1, (until_ms - self.from_ms) / length_ms)
        holds = round(self.holds * end) - round(self.holds * start)
        return 1 if self.holds == 1 else holds, round(self.held_ms * (end - start))


def count_routine(selection: Selection, edges: Sequence[int], add: Callable[[Total], None]) -> Steps[None]:
    """Passes the selected routine holds to `add`. A block that crosses one of the `edges` is split up if possible."""
    for block in _blocks(selection):
        is_in_scope = block.part.startswith(selection.scope.prefixes)
        crosses_edge = bisect_right(edges, block.from_ms) != bisect_right(edges, block.until_ms)
        if block.has_rows and (crosses_edge or not is_in_scope):
            for brief in (yield from _selected(selection, block)):
                add(Total(1, brief.ended_ms - brief.began_ms, brief.began_ms, brief.ended_ms))
                yield
        elif is_in_scope:
            add(_total(block))
        else:  # The total includes other names, which the caller may not be allowed to see.
            selection.omit(pb.GAP_ROUTINE, block.from_ms, block.until_ms)
        yield


def list_routine(selection: Selection, name_contains: str, add: Callable[[str, Total], None]) -> Steps[None]:
    """Adds routine holds to a selection. Those that are too many or too old are passed to `add`, with their part."""
    busy = yield from _busy_parts(selection, name_contains)
    for block in _blocks(selection):
        if block.has_rows and block.part not in busy:
            for brief in (yield from _selected(selection, block, name_contains)):
                if row := routine_row(selection.source.view, brief):
                    selection.add(row)
                yield
        else:
            selection.omit(pb.GAP_TOO_MANY if block.has_rows else pb.GAP_ROUTINE, block.from_ms, block.until_ms)
            if _matches_all(selection, block, name_contains):
                add(block.part, _total(block))
        yield


def _busy_parts(selection: Selection, name_contains: str) -> Steps[set[str]]:
    """Returns the parts with the most holds, so that the holds of all others can be listed."""
    period, counts = selection.period, Counter[str]()
    for block in _blocks(selection):
        if block.has_rows and counts[block.part] <= LISTED_MAX:
            is_inside = period.from_ms <= block.from_ms and block.until_ms < period.until_ms
            if is_inside and _matches_all(selection, block, name_contains):
                counts[block.part] += block.holds
            else:
                counts[block.part] += len((yield from _selected(selection, block, name_contains)))
        yield
    busy, listed = set[str](), counts.total()
    for part, count in counts.most_common():
        if listed > LISTED_MAX:
            busy.add(part)
            listed -= count
    return busy


def _selected(selection: Selection, block: Block, name_contains: str = "") -> Steps[list[Brief]]:
    """Returns the holds of a block that are in the selection's period and scope."""
    scope, period = selection.scope, selection.period
    found: list[Brief] = []
    for brief in block.briefs():
        if brief.ended_ms < period.from_ms or brief.began_ms >= period.until_ms:
            continue
        names = [name for name in brief.names if name_contains in name.casefold()] if name_contains else brief.names
        if any(map(scope.includes, names)):
            found.append(brief)
        elif any(map(scope.is_beneath, names)):  # Only the whole row says whether it is a tree lock.
            row = routine_row(selection.source.view, brief)
            if row and selection.claims_of(row):
                found.append(brief)
        yield
    return found


def _matches_all(selection: Selection, block: Block, name_contains: str) -> bool:
    return block.part.startswith(selection.scope.prefixes) and name_contains in block.part.casefold()


def _blocks(selection: Selection) -> Iterator[Block]:
    return blocks(selection.source.view, *selection.period, selection.scope.beginnings)


def _total(block: Block) -> Total:
    return Total(block.holds, block.held_ms, block.from_ms, block.until_ms)
