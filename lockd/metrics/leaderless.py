"""Logs the likely cause when a cluster has had no leader for a while."""

from collections.abc import Set
from typing import Protocol

import structlog

log = structlog.get_logger("lockd")

FIRST_S, REMIND_S = 10.0, 60.0
"""The first warning comes after FIRST_S seconds without a leader, and is repeated every REMIND_S. A normal election
takes only a second or two.
"""


class Connectivity(Protocol):
    """The parts of a replica that are needed to explain why there is no leader."""

    @property
    def reaches_leader(self) -> bool: ...
    @property
    def others(self) -> Set[int]: ...
    @property
    def connected(self) -> Set[int]: ...
    @property
    def ignored(self) -> Set[int]: ...


class LeaderlessWarning:
    """Tracks how long a node has been without a leader, and logs a warning with the likely cause."""

    def __init__(self, member: Connectivity, election_max_ms: int, now: float) -> None:
        self._member, self._election_max_ms = member, election_max_ms
        self._warn_at = now + FIRST_S

    def poll(self, now: float, *, votes: bool = True) -> None:
        """Logs the warning if it is due. Call this about once a second.

        `votes` is false while the node is joining the cluster, which logs its own messages.
        """
        if self._member.reaches_leader or not votes:
            self._warn_at = now + FIRST_S
        elif now >= self._warn_at:
            self._warn_at = now + REMIND_S
            log.warning(f"no leader, so no lock is granted or released: {self._cause()}")

    def _cause(self) -> str:
        if ignored := ", ".join(map(str, sorted(self._member.ignored))):
            return f"this node ignores node {ignored}, because one of them has the wrong data directory"
        voters = self._member.others
        reached, members = len(self._member.connected & voters) + 1, len(voters) + 1
        if 2 * reached <= members:
            down = ", ".join(map(str, sorted(voters - self._member.connected)))
            return f"this node reaches {reached} of {members} nodes, which is not a quorum; unreachable: {down}"
        return (
            f"{reached} of {members} nodes are connected but cannot elect a leader. If their latency exceeds "
            f"a few tenths of a second, raise election_timeout_max_ms ({self._election_max_ms} now) on all nodes"
        )
