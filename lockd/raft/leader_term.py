"""Tracks one term of leadership, and the clock that timestamps its entries."""

from dataclasses import dataclass

from lockd.machine.state import State

IDLE_ENTRY_MS = 400
"""While a lease runs, a leader lets the cluster's clock fall behind its reading by no more than this.

When it dies so much is lost, and leases end later by it.
"""


@dataclass(slots=True)
class Reign:
    """From the moment a node leads in a term until it no longer does.

    It may close entries once its BeginEpoch has been applied here. Its reading is clock_ms at that entry plus
    the monotonic time since; between two turns of the loop it goes on by at most `cap_s`, since a leader that
    was stopped must not end leases whose renewals lie in its sockets.
    """

    term: int
    cap_s: float
    begun: bool = False
    in_flight: int = 0
    """Index of the entry that was closed last and is not applied yet; 0: none."""
    _reading_ms: float = 0.0
    _read_at: float = 0.0

    def begin(self, clock_ms: int, now: float) -> None:
        """BeginEpoch was applied at clock_ms, now."""
        self.begun, self._reading_ms, self._read_at = True, float(clock_ms), now

    def read(self, now: float) -> int:
        """The stamp for an entry closed now, in ms. To be taken once a turn, after the commands in it arrived."""
        self._reading_ms += 1000 * min(max(0.0, now - self._read_at), self.cap_s)
        self._read_at = now
        return int(self._reading_ms)


def is_due(state: State, stamp_ms: int) -> bool:
    """Whether time alone asks for an entry."""
    if stamp_ms - state.scalars.clock_ms < IDLE_ENTRY_MS and not state.may_end_before(stamp_ms):
        return False
    record_end = state.next_record_end_ms()
    if record_end is not None and stamp_ms > record_end + IDLE_ENTRY_MS:
        return True
    bound = state.next_bound_ms()
    if bound is None:
        return False
    return stamp_ms > bound or stamp_ms - state.scalars.clock_ms >= IDLE_ENTRY_MS
