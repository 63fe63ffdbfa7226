"""Tells which members keep up with the leader. One that is connected but does not is of no use to a quorum."""

from bisect import bisect_left
from collections import deque

from lockd.clock import Clock
from lockd.raft.membership.members import Members
from lockd.raft.safeguards.peer_monitor import PeerMonitor
from lockd.raft.succession.planner import Planner

LAG_S = 3.0
"""A member is in sync if it has responded within this time, and has every entry that was committed before it."""

LAG_SYNCS, LAG_MAX_S = 2, 15.0
"""Slow disks add this many syncs of the leader and of the member to that time, up to the maximum."""


class Progress:
    """Compares the members' acknowledgements with the commit index of a few seconds ago."""

    def __init__(self, members: Members, monitor: PeerMonitor, succession: Planner, clock: Clock) -> None:
        self._members, self._engine, self._journal, self._monitor = members, members.engine, members.journal, monitor
        self._succession, self._clock = succession, clock
        self._commits: deque[tuple[float, int]] = deque()
        """The time and the commit index of each recent tick, oldest first."""

    def step(self, now: float) -> None:
        """Records the commit index. Call this once a tick."""
        self._commits.append((now, self._journal.commit))
        while now - self._commits[0][0] > LAG_MAX_S:
            self._commits.popleft()

    def in_sync(self) -> frozenset[int]:
        """Returns the members that keep up with this leader, including itself. It is empty on any other node."""
        members = self._members
        if not self._engine.is_leader:
            return frozenset()
        return frozenset([members.me, *filter(self._keeps_up, members.followers)])

    def _keeps_up(self, node: int) -> bool:
        """Judges a follower as of the last tick, because a leader reads no responses while it writes."""
        now, reports = self._clock.monotonic(), self._succession.reports
        commits = self._commits or deque([(now, self._journal.commit)])
        syncs_s = sum(reports[each].sync_s for each in (self._members.me, node) if each in reports)
        since = commits[-1][0] - min(LAG_S + LAG_SYNCS * syncs_s, LAG_MAX_S)
        _, due = commits[bisect_left(commits, (since, 0))]
        has_entries = self._engine.match_index(node) >= max(self._journal.first, due)
        return has_entries and self._members.is_responsive(node, now - since)

    def behind(self) -> frozenset[int]:
        """Returns the members that do not keep up, according to the leader. It is empty if no leader has said so."""
        status = self._monitor.statuses.get(self._engine.leader or 0)
        in_sync = self.in_sync() or (status.in_sync if status else frozenset())
        config = self._members.config
        return frozenset([*config.voters, *config.learners]) - in_sync if in_sync else frozenset()
