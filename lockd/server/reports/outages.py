"""Accounts for the time without a leader, which the cluster's clock leaves out."""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate

from lockd.history.records import Outage


class Downtime:
    """Measures the outages within a range of Unix time. Those that are not certain are ignored."""

    def __init__(self, outages: Iterable[Outage], from_unix_ms: int, until_unix_ms: int) -> None:
        lengths = [
            (outage.clock_ms, min(outage.until_unix_ms, until_unix_ms) - max(outage.from_unix_ms, from_unix_ms))
            for outage in outages
            if outage.is_certain and outage.from_unix_ms < until_unix_ms and outage.until_unix_ms > from_unix_ms
        ]
        self._times = [clock_ms for clock_ms, _ in lengths]
        self._sums = [0, *accumulate(length_ms for _, length_ms in lengths)]

    def between(self, began_ms: int, ended_ms: int) -> int:
        """Returns the length of the outages between two times on the cluster's clock."""
        if not self._times:
            return 0
        return self._sums[bisect_right(self._times, ended_ms)] - self._sums[bisect_right(self._times, began_ms)]
