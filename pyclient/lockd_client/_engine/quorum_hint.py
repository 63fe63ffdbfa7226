"""Explains failed calls when the cluster has no leader, using the last Status response."""

from dataclasses import replace

from lockd_client._rpc.retry import NO_LEADER, Failure
from lockd_client.errors import LockdError, OutcomeUnknown, Unavailable
from lockd_client.proto import lockd_pb2


def grace_message(status: lockd_pb2.StatusResponse) -> str:
    """Returns a node's explanation of the grace period after a restore, or an empty string if none is running."""
    return next((problem.message for problem in status.problems if problem.kind == "grace_period"), "")


class QuorumHint:
    """Remembers whether the last responding node had a leader, and what it knew about the reason."""

    def __init__(self) -> None:
        self._has_leader = True
        self._time = 0.0
        self._endpoint = self._grace = ""
        self._members = self._reachable = 0

    def update(self, endpoint: str, status: lockd_pb2.StatusResponse, time: float) -> None:
        self._has_leader = bool(status.leader_id)
        self._time = time
        self._endpoint = endpoint
        self._grace = grace_message(status)
        self._members = 1 + len(status.peers)
        self._reachable = 1 + sum(peer.connected for peer in status.peers)

    def annotate(self, failure: Failure, since: float) -> Failure:
        """Adds to a failure that its node has reported no leader since the time `since`, if it has.

        Such a node keeps a renewal until it finds a leader, so the attempt looks as if the node were silent.
        """
        is_relevant = failure.endpoint == self._endpoint and (failure.is_timeout or failure.reason == NO_LEADER)
        if self._has_leader or self._time < since or not is_relevant:
            return failure
        state = self._grace or f"it last reported no leader, and reached {self._reachable} of {self._members} nodes"
        return replace(failure, details=f"{failure.details} ({state})")

    def explain(self, error: LockdError, since: float) -> None:
        """Adds the grace period or the number of reachable nodes to a call's error, if a node has reported no leader
        since the time `since`.
        """
        if self._has_leader or self._time < since or not isinstance(error, Unavailable | OutcomeUnknown):
            return
        if self._grace:
            error.last_error = self._grace
        else:
            what = "no quorum" if 2 * self._reachable <= self._members else "no leader yet"
            error.last_error = f"{what}: {self._endpoint} reaches {self._reachable} of {self._members} nodes"
            error.members, error.reachable = self._members, self._reachable
        error.args = (error.last_error,)
        if isinstance(error, Unavailable):
            error.reason = NO_LEADER
