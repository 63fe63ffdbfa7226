"""Works out from the nodes' statuses which disks and links are slow, and which calls they delay."""

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING

from lockd.diagnosis.tolerance import tolerance
from lockd.escape import escaped
from lockd.raft.safeguards.problems import name_nodes
from lockd.wording import duration

if TYPE_CHECKING:
    from lockd_client import Status

SLOW_WRITE_S = 0.1
"""A disk is slow if its writes usually take longer than this. A hard disk needs a few hundredths of a second."""

SLOW_ROUND_TRIP_S = 0.4
"""A link is slow if its round trip is longer than this. One between continents can take 0.3 s."""


class Slowness:
    """Describes the slow disks and links of a cluster at one moment. The alert rules have the same limits."""

    def __init__(self, statuses: Sequence[Status]) -> None:
        self._statuses = {status.node_id: status for status in sorted(statuses, key=lambda status: status.node_id)}
        self._tolerance = tolerance(statuses)
        leaders = [status for status in statuses if status.leader_id]
        self._leader = max(leaders, key=lambda status: status.term).leader_id if leaders else 0
        self.disks = {id for id, each in self._statuses.items() if each.slow_disk or each.write_time > SLOW_WRITE_S}
        """The nodes whose disks are slow, or far slower than those of the others."""
        self.links: dict[tuple[int, int], float] = {}
        """The round trip of each slow link, by the IDs of its ends in ascending order."""
        for id, status in self._statuses.items():
            for peer in status.peers:
                if peer.connected and peer.round_trip > SLOW_ROUND_TRIP_S:
                    self.links.setdefault(_link(id, peer.node_id), peer.round_trip)

    def disk_reports(self) -> Iterator[str]:
        """Yields the report of each node whose disk is far slower than the others, and one on all other slow disks."""
        slow = [status for id, status in self._statuses.items() if id in self.disks]
        yield from (escaped(status.slow_disk) for status in slow if status.slow_disk)
        times = {status.node_id: duration(status.write_time) for status in slow if not status.slow_disk}
        if len(times) == 1:
            yield from (f"node {id} has a slow disk: a write takes {time}" for id, time in times.items())
        elif times:
            listed = ", ".join(f"{time} on node {id}" for id, time in times.items())
            yield f"{name_nodes(times)} have slow disks: a write takes {listed}"

    def link_reports(self) -> Iterator[str]:
        """Yields one report on all slow links, if there are any."""
        links = sorted(self.links.items())
        if listed := [f"{duration(seconds)} between nodes {one} and {other}" for (one, other), seconds in links]:
            yield f"the network is slow: a round trip takes {', '.join(listed)}"

    def explains_lag(self, node: int) -> bool:
        """Returns whether this node has a slow disk, or a slow link to the leader."""
        return node in self.disks or _link(node, self._leader) in self.links

    @property
    def delays_all_calls(self) -> bool:
        """Whether the leader has a quorum, but none without a disk or a link that is known to be slow."""
        up, voters = self._tolerance.up, self._tolerance.voters
        return self._leader in up and 2 * len(up) > len(voters) and not self._has_fast_quorum(self._leader, up)

    @property
    def better_leader(self) -> int | None:
        """A node that is known to have a quorum with fast disks and links, if the leader has none."""
        known = sorted(self._tolerance.up & self._statuses.keys() - self._tolerance.uncounted.keys())
        better = (node for node in known if self.delays_all_calls and self._has_fast_quorum(node, known))
        return next(better, None)

    def _has_fast_quorum(self, leader: int, nodes: Collection[int]) -> bool:
        peers = self._statuses[leader].peers if leader in self._statuses else ()
        unusable = self.disks | {peer.node_id for peer in peers if not peer.connected}
        fast = [node for node in nodes if node not in unusable and _link(leader, node) not in self.links]
        return leader in fast and 2 * len(fast) > len(self._tolerance.voters)


def _link(one: int, other: int) -> tuple[int, int]:
    return min(one, other), max(one, other)
