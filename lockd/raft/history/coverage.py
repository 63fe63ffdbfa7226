"""Tells which part of the past a node's history covers, and converts between the cluster's clock and Unix time."""

from bisect import bisect_left, bisect_right
from itertools import accumulate, pairwise

from lockd.raft.history.pruning import KEPT_MS
from lockd.raft.history.records import TIMES, WALL, decode_number, decode_time, number_key, number_of
from lockd.raft.history.view import HistoryView


class Calendar:
    """Converts between the cluster's clock and Unix time, using the readings of the leaders' wall clocks.

    The cluster's clock stands still while there is no leader, so a range of Unix times can map to a single instant.
    """

    def __init__(self, view: HistoryView, now_unix_ms: int) -> None:
        """Loads the readings. If there are none, the last log entry is taken to be from `now_unix_ms`."""
        stored = ((number_of(key), decode_number(data)) for key, data in view.scan(WALL))
        readings = [reading for reading in stored if reading[1]] or [(view.head.clock_ms, now_unix_ms)]
        self._starts = [clock_ms for clock_ms, _ in readings]
        self._offsets = [unix_ms - clock_ms for clock_ms, unix_ms in readings]
        # A wall clock can be set back, so the running maximum is needed to keep this list sorted.
        ends = (unix_ms + following - clock_ms for (clock_ms, unix_ms), (following, _) in pairwise(readings))
        self._unix_ends = list(accumulate(ends, max))

    def unix_ms(self, clock_ms: int) -> int:
        """Returns the Unix time of a time on the cluster's clock."""
        return max(0, clock_ms + self._offsets[max(0, bisect_right(self._starts, clock_ms) - 1)])

    def clock_ms(self, unix_ms: int) -> int:
        """Returns the earliest time on the cluster's clock at which this Unix time was reached. It may be negative."""
        index = bisect_left(self._unix_ends, unix_ms)
        clock_ms = unix_ms - self._offsets[index]
        return max(clock_ms, self._starts[index]) if index else clock_ms


def complete_since_ms(view: HistoryView) -> int:
    """Returns the time on the cluster's clock after which no row is missing, or 0 if the history is complete."""
    head = view.head
    since_ms = max(0, head.clock_ms - KEPT_MS)
    if head.begin > 1:
        since_ms = max(since_ms, head.begin_ms)
    revision = max(head.unthinned_from, head.first)
    if revision > max(1, head.begin):
        since_ms = max(since_ms, _time_of_first_row(view, revision))
    return since_ms


def kept_since_ms(view: HistoryView) -> int:
    """Returns the time on the cluster's clock before which all rows are missing, or 0 if at most some were thinned."""
    head = view.head
    since_ms = max(0, head.clock_ms - KEPT_MS)
    if head.begin > 1 or head.first > 1:
        since_ms = max(since_ms, _time_of_first_row(view, head.first))
    return min(since_ms, complete_since_ms(view))


def _time_of_first_row(view: HistoryView, revision: int) -> int:
    """Returns when the first row at or after this revision ended, or the present time if there is none."""
    data = next(view.scan(TIMES, number_key(TIMES, revision)), (b"", b""))[1]
    return decode_time(data)[0] if data else view.head.clock_ms
