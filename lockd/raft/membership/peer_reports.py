"""Decides from the peers' reports when a node with an empty store may vote.

Such a node is either new or has lost its store. In the second case it may have cast votes and acknowledged entries that
it has forgotten. So it neither votes nor campaigns until one of two conditions holds:

- All other members have reported empty logs, so nothing was ever acknowledged. The node gives up its vote in every term
  that they reported, because it may have voted in those.
- It has applied a Barrier that it proposed after all members answered, and that a leader of at least the highest
  reported term appended. Everything that it once acknowledged precedes that entry
  (docs/adr/0012-a-node-that-lost-its-disk-rejoins-through-a-barrier.md has the argument).

Every member must answer, because the missing one may be the only one that remembers. Peers that have joined say who the
members are. If there are none, the cluster is new, and all its nodes must have the same nodes in their cluster.yml.
"""

from dataclasses import dataclass, field

from lockd.raft.errors import Fatal
from lockd.raft.peer_messages import LogReport

QUERY_EVERY_S = 0.2

FILES_DIFFER = (
    "the cluster cannot start, because the cluster.yml of {} names other nodes: restart all with the same file"
)


@dataclass(slots=True)
class PeerReports:
    """Collects the other members' LogReport messages for a node with an empty store."""

    others: frozenset[int]
    terms: dict[int, int] = field(default_factory=dict)
    empty_logs: dict[int, bool] = field(default_factory=dict)
    are_blank: dict[int, bool] = field(default_factory=dict)
    """Whether each peer has yet to join, according to its latest report in the current search for a leader."""
    voters_of: dict[int, frozenset[int]] = field(default_factory=dict)
    """The voters according to each peer that has joined."""
    files_of: dict[int, frozenset[int]] = field(default_factory=dict)
    """The nodes in the cluster.yml of each peer that has not."""

    def note(self, peer: int, term: int, report: LogReport) -> None:
        """Records a peer's report. A log that was empty at any time since this process started counts as empty."""
        self.terms[peer] = max(self.terms.get(peer, 0), term)
        self.empty_logs.setdefault(peer, report.last_index <= 1)
        self.are_blank[peer] = report.blank
        if report.members:
            (self.files_of if report.blank else self.voters_of)[peer] = report.members

    def forget(self, peer: int) -> None:
        """Discards the report of a peer that has turned out to be of another cluster."""
        for reported in (self.terms, self.empty_logs, self.are_blank, self.voters_of, self.files_of):
            reported.pop(peer, None)

    @property
    def other_voters(self) -> frozenset[int]:
        """The peers that must answer. They exclude nodes that cluster.yml names, but that have not been added."""
        return self.others & frozenset().union(*self.voters_of.values()) if self.voters_of else self.others

    @property
    def voters(self) -> frozenset[int]:
        """The voters according to the peers that have joined. The set is empty if none has.

        Peers can disagree after an earlier release has read an edited cluster.yml. A node that only some of them count
        is a voter if it has joined.
        """
        if not self.voters_of:
            return frozenset()
        counted = {node for peer, voters in self.voters_of.items() for node in voters - {peer}}
        return frozenset.intersection(*self.voters_of.values()) | (counted & self.voters_of.keys())

    def other_files(self, own: frozenset[int]) -> list[int]:
        """Returns the peers that would found a cluster with other nodes than `own`, unless one has been founded."""
        return [] if self.voters_of else sorted(peer for peer, nodes in self.files_of.items() if nodes != own)

    @property
    def highest_term(self) -> int:
        return max(self.terms.values(), default=0)

    def begin_search(self) -> frozenset[int]:
        """Starts a search for a leader to catch up from, and returns the peers to query again."""
        self.are_blank.clear()
        return self.others

    def end_search(self) -> None:
        """Ends a search that found no leader. Raises Fatal if too few members have data to ever elect one."""
        voters = self.other_voters
        members, new = len(voters) + 1, 1 + sum(self.are_blank.get(peer, False) for peer in voters)
        if voters <= self.are_blank.keys() and 2 * (members - new) <= members:
            raise Fatal(
                f"this node can never join: {new} of the {members} members have empty data directories, including "
                "this one, so the others are not a quorum. If nodes were added to cluster.yml, start the old ones once "
                "with the file as it was, then with the new one, and add the new nodes with `lockd member add`. If "
                "this is a new cluster, a node was started on an old data directory. If stores were lost, see "
                "docs/troubleshooting.md"
            )

    @property
    def missing(self) -> list[int]:
        return sorted(self.other_voters - self.empty_logs.keys())

    @property
    def may_bootstrap(self) -> bool:
        """Whether all peers have reported empty logs, so that a new cluster can be bootstrapped."""
        return not self.missing and all(self.empty_logs.values())
