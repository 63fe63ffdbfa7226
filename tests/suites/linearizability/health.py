"""Checks that healthy holders keep their locks.

The manual says to choose a TTL of twice the longest outage plus ten seconds. For a shorter TTL it promises nothing once
any node fails. Outages are measured, as gaps between the responses that a reader at each node gets, so they include
slow elections. Slow disks and links delay a renewal even if they leave no such gap, so they count as an outage too.
"""

import math
from collections.abc import Iterable, Sequence
from enum import Enum
from itertools import pairwise
from typing import NamedTuple

from tests.suites.linearizability.history import Belief, Violation

RECONNECT_S = 10.0
GAP_S = 0.5
"""A reader that gets no response for longer than this has met an outage."""
STALL_SHARE, STALLS_SHARE = 1 / 8, 1 / 3
"""A holder is left out if one stall of the machine took the first share of its TTL, or all before a loss the second.

Under load, short stalls follow each other. A renewal needs many turns, so it is late by their sum.
"""
LEAD_S = 1.0
"""A loss is blamed on what happened during the holder's last TTL, and for this long before it."""
DELAYS_PER_OUTAGE = 4
"""Slow disks or links count as an outage of this many times their delay, however long they last."""


class Span(NamedTuple):
    began: float
    ended: float


class SlowSpan(NamedTuple):
    """A period in which each sync, or each round trip between nodes, took `delay_s` longer."""

    span: Span
    delay_s: float


class Health(Enum):
    """Says what a holder had to live through."""

    UNDISTURBED = "healthy holders without an outage"
    SHORT_OUTAGE = "healthy holders through an outage"
    LONG_OUTAGE = "holders left out for an outage"
    STALL = "holders left out for a stall"
    CUT_OFF = "holders that were cut off"


HEALTHY = (Health.UNDISTURBED, Health.SHORT_OUTAGE)


class Conditions:
    """Contains the outages and stalls of a run. `responses` has the times at which each node answered a read."""

    def __init__(
        self, responses: Sequence[Sequence[float]], stalls: Sequence[Span], slow: Sequence[SlowSpan] = ()
    ) -> None:
        self._of_a_node = [gap for times in responses for gap in _gaps(times)]
        self._of_the_cluster = _gaps(time for times in responses for time in times)
        self._stalls = stalls
        self._slow = slow

    def health_of(self, belief: Belief) -> Health:
        """Judges a lost holder by the time before its loss, and any other by its whole hold."""
        period = Span((belief.until - belief.ttl_s if belief.is_lost else belief.began) - LEAD_S, belief.left)
        survives_s = (belief.ttl_s - RECONNECT_S) / 2
        outage_s = max(_lengths(self._of_the_cluster if survives_s > GAP_S else self._of_a_node, period))
        delay_s = max((each.delay_s for each in self._slow if _overlap(each.span, period)), default=0)
        outage_s = max(outage_s, DELAYS_PER_OUTAGE * delay_s)
        if belief.is_cut_off:
            return Health.CUT_OFF
        stalls_s = _lengths(self._stalls, period)
        if max(stalls_s) >= STALL_SHARE * belief.ttl_s:
            return Health.STALL
        if belief.is_lost and sum(stalls_s) >= STALLS_SHARE * belief.ttl_s:
            return Health.STALL
        if not outage_s:
            return Health.UNDISTURBED
        return Health.SHORT_OUTAGE if outage_s < survives_s else Health.LONG_OUTAGE


def check_health(beliefs: Iterable[Belief], conditions: Conditions) -> None:
    """Raises Violation if a holder lost its lock although the manual says that it would keep it."""
    for belief in beliefs:
        if belief.is_lost and conditions.health_of(belief) in HEALTHY:
            raise Violation(f"A healthy holder has lost its lock:\n{belief}\n{belief.error}")


def _gaps(times: Iterable[float]) -> list[Span]:
    """Returns the outages between these responses. The time after the last one may still turn out to be one."""
    ends = [0.0, *sorted(times), math.inf]
    return [Span(before, after) for before, after in pairwise(ends) if after - before > GAP_S]


def _lengths(spans: Iterable[Span], period: Span) -> list[float]:
    """Returns the whole length of each span that overlaps a period, or a single 0 if none does."""
    return [span.ended - span.began for span in spans if _overlap(span, period)] or [0.0]


def _overlap(one: Span, other: Span) -> bool:
    return one.began < other.ended and other.began < one.ended
