"""Works out from the nodes' statuses which voters count towards the quorum, and how many more of them may fail."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from lockd_client import Status

LAG_ENTRIES = 1_000
"""A follower that lacks more entries than this is behind, whatever the release of its leader."""

NOT_JOINED, BEHIND = "it has not joined the cluster", "it does not keep up with the leader"

_IGNORED = ("foreign_node", "rolled_back")  # The other nodes treat a node with one of these problems as down.


@dataclass(frozen=True, slots=True)
class Tolerance:
    """Describes the voters of a cluster at one moment."""

    voters: frozenset[int]
    up: frozenset[int]
    """The voters that are running, according to themselves or their peers."""
    uncounted: dict[int, str]
    """The voters that are up but do not count towards the quorum, each with the reason."""
    failures: int
    """How many more nodes may fail, whichever they are, without the loss of the quorum."""


def tolerance(statuses: Sequence[Status]) -> Tolerance:
    """Returns the tolerance of the cluster. The leader's status decides who votes, and otherwise those of members."""
    leaders = sorted((status for status in statuses if status.role == "leader"), key=lambda status: status.term)
    joined = [status for status in statuses if status.role != "joining"]
    informed = leaders[-1:] or joined or statuses
    voters = frozenset(node for status in informed for node in voters_of(status))
    linked = {peer.node_id for status in statuses for peer in status.peers if peer.connected}
    ignored = {problem.node_id for status in statuses for problem in status.problems if problem.kind in _IGNORED}
    up = (voters & {*linked, *(status.node_id for status in statuses)}) - ignored
    uncounted = {node: BEHIND for status in informed for node in behind(status) & up}
    if joined:  # In a new cluster, all nodes are joining.
        uncounted |= {each.node_id: NOT_JOINED for each in statuses if each.role == "joining" and each.node_id in up}
    counted = up - uncounted.keys()
    return Tolerance(voters, up, dict(sorted(uncounted.items())), _failures(counted, voters, joined))


def voters_of(status: Status) -> set[int]:
    """Returns the voters according to one node. A new node reports only its peers."""
    if status.members:
        return {member.node_id for member in status.members if member.part == "votes"}
    return {status.node_id, *(peer.node_id for peer in status.peers)}


def behind(status: Status) -> set[int]:
    """Returns the members that do not keep up with the leader, as far as one node knows."""
    found = {member.node_id for member in status.members if member.behind}
    if status.role == "leader":  # A voter that was just added is not reported as behind yet.
        least = max(1, status.commit_index - LAG_ENTRIES)
        found |= {peer.node_id for peer in status.peers if peer.match_index < least}
    return found


def _failures(counted: frozenset[int], voters: frozenset[int], statuses: Sequence[Status]) -> int:
    """Returns how many of the counted voters may fail, so that one of the rest can always reach a quorum."""
    views = {status.node_id: voters_of(status) for status in statuses}
    cut = {frozenset((each.node_id, peer.node_id)) for each in statuses for peer in each.peers if not peer.connected}

    def can_lead(node: int, left: frozenset[int]) -> bool:
        own = views.get(node, voters)
        return 2 * sum(frozenset((node, other)) not in cut for other in left & own) > len(own)

    for failures in range(1, len(counted) + 1):
        remains = (counted.difference(failed) for failed in combinations(counted, failures))
        if not all(any(can_lead(node, left) for node in left) for left in remains):
            return failures - 1
    return 0
