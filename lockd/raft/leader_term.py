"""Tracks one term of leadership, and the clock that timestamps its entries."""

from dataclasses import dataclass

from lockd.machine.state import State

IDLE_ENTRY_MS = 400
"""While any lease is running, an idle leader appends an entry this often to advance the cluster's clock.

If the leader dies, the cluster's clock loses up to this much time, and leases end that much later.
"""

IDLE_ROUNDS = 5
"""In a slow cluster, such entries are this many replication rounds apart instead, so that calls seldom wait for one."""

UNUSED_ENTRY_MS = 5_000
"""Without any lease, the leader appends an entry this often, so that the history can tell idleness from an outage."""


@dataclass(slots=True)
class LeaderTerm:
    """Contains the state of a leader from its election until it steps down.

    The leader may append batches once it has applied its own BeginEpoch. Its clock reads the cluster's clock at that
    entry plus the monotonic time since. The clock advances by at most `max_step_s` between two readings, because a
    leader that was paused must not expire leases whose renewals are waiting in its sockets.
    """

    term: int
    max_step_s: float
    has_begun: bool = False
    began_ms: int = 0
    """The cluster's clock at the start of the term."""
    _reading_ms: float = 0.0
    _read_at: float = 0.0

    def begin(self, clock_ms: int, now: float) -> None:
        """Starts the leader's clock at `clock_ms`. Call this when the term's BeginEpoch is applied."""
        self.has_begun, self._reading_ms, self._read_at = True, float(clock_ms), now
        self.began_ms = clock_ms

    def read_clock(self, now: float) -> int:
        """Returns the timestamp for a new entry, in ms. Call this after the entry's commands have arrived."""
        self._reading_ms += 1000 * min(max(0.0, now - self._read_at), self.max_step_s)
        self._read_at = now
        return int(self._reading_ms)


def needs_clock_entry(state: State, stamp_ms: int, term_began_ms: int, round_s: float = 0.0) -> bool:
    """Returns whether an entry is needed only to advance the cluster's clock, for example to expire a lease.

    `round_s` is the time that an entry has lately needed to be committed.
    """
    idle_ms = max(IDLE_ENTRY_MS, 1000 * IDLE_ROUNDS * round_s)
    if stamp_ms - state.scalars.clock_ms < idle_ms and not state.may_expire_before(stamp_ms):
        return False
    if 0 < state.scalars.clock_ms == term_began_ms < stamp_ms:
        return True  # The history learns of an outage from the first entry after it.
    record_end = state.next_record_expiry_ms()
    if record_end is not None and stamp_ms > record_end + idle_ms:
        return True
    next_deadline = state.next_deadline_ms()
    if next_deadline is None:
        return stamp_ms - state.scalars.clock_ms >= max(UNUSED_ENTRY_MS, idle_ms)
    return stamp_ms > next_deadline or stamp_ms - state.scalars.clock_ms >= idle_ms
