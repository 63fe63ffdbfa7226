"""Tells which members keep up with the leader. One that is connected but does not is of no use to a quorum."""

from collections import deque

from lockd.raft.membership.members import Members
from lockd.raft.safeguards.peer_monitor import PeerMonitor

LAG_S = 3.0
"""A member is in sync if it has responded within this time, and has every entry that was committed before it."""


class Progress:
    """Compares the members' acknowledgements with the commit index of a few seconds ago."""

    def __init__(self, members: Members, monitor: PeerMonitor) -> None:
        self._members, self._engine, self._journal, self._monitor = members, members.engine, members.journal, monitor
        self._commits: deque[tuple[float, int]] = deque()
        """The time and the commit index of each recent tick, oldest first."""

    def step(self, now: float) -> None:
        """Records the commit index. Call this once a tick."""
        self._commits.append((now, self._journal.commit))
        while now - self._commits[0][0] > LAG_S:
            self._commits.popleft()

    def in_sync(self) -> frozenset[int]:
        """Returns the members that keep up with this leader, including itself. It is empty on any other node."""
        members, engine = self._members, self._engine
        if not engine.is_leader:
            return frozenset()
        due = max(self._journal.first, self._commits[0][1] if self._commits else self._journal.commit)
        current = [node for node in members.followers if engine.match_index(node) >= due]
        return frozenset([members.me, *(node for node in current if members.is_responsive(node, LAG_S))])

    def behind(self) -> frozenset[int]:
        """Returns the members that do not keep up, according to the leader. It is empty if no leader has said so."""
        status = self._monitor.statuses.get(self._engine.leader or 0)
        in_sync = self.in_sync() or (status.in_sync if status else frozenset())
        config = self._members.config
        return frozenset([*config.voters, *config.learners]) - in_sync if in_sync else frozenset()
