"""What the nodes that answer say of a cluster that has no leader. Pure."""

from lockd_client._core.retry import NO_LEADER
from lockd_client.errors import LockdError, OutcomeUnknown, Unavailable
from lockd_client.proto import lockd_pb2


class QuorumHint:
    """By the last node that answered."""

    def __init__(self) -> None:
        self._has_leader = True
        self._time = 0.0
        self._endpoint = ""
        self._members = self._reachable = 0

    def update(self, endpoint: str, status: lockd_pb2.StatusResponse, time: float) -> None:
        self._has_leader = bool(status.leader_id)
        self._time = time
        self._endpoint = endpoint
        self._members = 1 + len(status.peers)
        self._reachable = 1 + sum(peer.connected for peer in status.peers)

    def explain(self, error: LockdError, since: float) -> None:
        """Has a call's error say that there is no leader, and why, if a node has said so since then."""
        if self._has_leader or self._time < since or not isinstance(error, Unavailable | OutcomeUnknown):
            return
        what = "no quorum" if 2 * self._reachable <= self._members else "no leader yet"
        error.last_error = f"{what}: {self._endpoint} reaches {self._reachable} of {self._members} nodes"
        error.args = (error.last_error,)
        error.members, error.reachable = self._members, self._reachable
        if isinstance(error, Unavailable):
            error.reason = NO_LEADER
