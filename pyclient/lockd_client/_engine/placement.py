"""Decides which node a client should use: the leader while the client is busy, and a random member while it is idle.

A call through the leader saves a network hop. But most of the cost of an idle client is its connection, which any
member can carry, including a learner. So idle clients spread out, and the cluster's capacity grows with its size.
"""

from collections import defaultdict, deque
from collections.abc import Callable

from lockd_client.proto import lockd_pb2

BUSY_CALLS, BUSY_WITHIN_S, IDLE_AFTER_S = 10, 5.0, 60.0
"""A client is busy if it has made BUSY_CALLS calls in the last BUSY_WITHIN_S, and idle if it has made fewer in the last
IDLE_AFTER_S. In between it stays where it is. Automatic renewals do not count.
"""
REVIEW_S = 300.0
"""An idle client checks its place about this often, so that a new or restarted node gets its share of the clients."""
SLOW_LINK_S = 0.25
"""A follower that is this far from the leader is worth avoiding, because a call through it takes two round trips. The
first calls wait this long for a connection to the leader.
"""


def is_detour(status: lockd_pb2.StatusResponse) -> bool:
    """Returns whether a call would take much longer through the node that sent `status` than at the leader."""
    round_trip_us = next((peer.round_trip_us for peer in status.peers if peer.node_id == status.leader_id), 0)
    return status.leader_id != status.node_id and (bool(status.slow_disk) or round_trip_us >= 1e6 * SLOW_LINK_S)


class Placement:
    """Tracks how busy a client is, and ranks the nodes in an order that is random but fixed for this client.

    When a node leaves or joins, only the clients that rank it first move (rendezvous hashing).
    """

    def __init__(self, rng: Callable[[], float]) -> None:
        self.calls: deque[float] = deque(maxlen=BUSY_CALLS)  # when the latest calls were made
        self._rng = rng
        self._ranks: defaultdict[str, float] = defaultdict(rng)
        self._review_at = 0.0

    def rank(self, address: str) -> float:
        return self._ranks[address]

    def is_busy(self, time: float, within: float = BUSY_WITHIN_S) -> bool:
        return len(self.calls) == BUSY_CALLS and time - self.calls[0] < within

    def follows_leader(self) -> None:
        """Records a move to the leader, which the client leaves again as soon as it is idle."""
        self._review_at = 0.0

    def start_review(self, time: float) -> bool:
        """Returns whether the client is idle and should check its place now. If so, schedules the next check."""
        if time < self._review_at or self.is_busy(time, IDLE_AFTER_S):
            return False
        self._review_at = time + REVIEW_S * (0.5 + self._rng())
        return True

    def better_member(self, status: lockd_pb2.StatusResponse) -> str:
        """Returns the address of the member to move to, or an empty string to stay with the node that sent `status`."""
        working = [
            member
            for member in status.members
            if member.connected and member.address and member.part in (lockd_pb2.VOTES, lockd_pb2.LEARNS)
        ]
        best = min(working, key=lambda member: (member.slow_disk, self.rank(member.address)), default=None)
        return "" if best is None or best.node_id == status.node_id or not status.leader_id else best.address
