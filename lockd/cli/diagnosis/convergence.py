"""Decides when `lockd status --wait` may return: all nodes are up and caught up, and they agree on a leader."""

from typing import TYPE_CHECKING

from lockd.cli.diagnosis.cluster_ids import problems_of, several_clusters
from lockd.cli.diagnosis.health import Asked, plainly, waiting_in
from lockd.cli.output.hints import command_line
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Status


class Whole:
    """Tracks whether a cluster has converged, over repeated polls of its nodes.

    The log index that every node must reach is fixed when a leader is first seen, because a busy cluster keeps
    advancing.
    """

    def __init__(self) -> None:
        self._goal = 0

    def lacks(self, answers: tuple[Asked, ...]) -> list[str]:
        """Returns the reasons why the cluster has not converged. The list is empty once it has."""
        known = {answer.status.node_id: answer.status for answer in answers if answer.status is not None}
        lacking = [f"{escaped(plainly(answer.error))}" for answer in answers if answer.status is None]
        lacking += filter(None, [several_clusters(answers)])
        lacking += [escaped(problem.message) for problem in problems_of(known.values())]
        leader = next((status for status in known.values() if status.leader_id == status.node_id), None)
        if leader is None:
            return [*lacking, "there is no leader"]
        self._goal = self._goal or leader.commit_index
        for peer in leader.peers:
            if not peer.connected:
                lacking.append(f"node {peer.node_id} is not connected to the leader, node {leader.node_id}")
            elif peer.match_index < self._goal:
                lacking.append(f"node {peer.node_id} is {self._goal - peer.match_index} log entries behind")
        lacking += [each for status in known.values() if (each := self._of(status, leader))]
        return lacking or [  # The next restart may leave only these two nodes running.
            f"node {status.node_id} is not connected to node {peer.node_id}"
            for status in known.values()
            for peer in status.peers
            if peer.node_id in known and not peer.connected
        ]

    def _of(self, status: "Status", leader: "Status") -> str:
        """Returns why one node has not converged, or an empty string if it has."""
        if status.role == "joining" and status.node_id in waiting_in([leader]):
            return f"node {status.node_id} is waiting to be added: {command_line('member add', str(status.node_id))}"
        if status.role == "joining":
            return f"node {status.node_id} is still joining the cluster, and does not vote yet"
        if status.leader_id != leader.node_id:
            return f"node {status.node_id} does not know yet that node {leader.node_id} is the leader"
        if status.applied_index < self._goal:
            return f"node {status.node_id} has {self._goal - status.applied_index} log entries left to apply"
        if not status.cluster_id and _all_know_cluster_ids(leader):
            return f"node {status.node_id} does not have the cluster ID yet"
        return ""


def _all_know_cluster_ids(leader: "Status") -> bool:
    """Returns whether every member supports cluster IDs, in which case the cluster gets one within moments."""
    from lockd.machine.versions import IDENTITY

    return min([leader.machine_version, *(peer.machine_version for peer in leader.peers)]) >= IDENTITY
