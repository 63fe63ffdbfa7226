"""How a node with a blank store comes to vote.

Such a node is new, or it lost its store, and then it may have voted in terms and acknowledged entries that it
knows nothing of. It neither votes nor stands until one of two things holds:

- All other members said that their logs are empty. Then nobody ever acknowledged anything. It gives up its vote
  in every term that they named, since it may have voted in those.
- It applied an entry that a leader of the highest term that they named, or of a later one, closed after they
  answered: a Barrier that it proposed itself. Whatever it once acknowledged lies before that entry
  (docs/adr/0012-rejoining-through-a-barrier.md has the argument).

All of them are asked: the one that is missing may be the one that remembers.
"""

from dataclasses import dataclass, field

from lockd.raft.errors import Fatal
from lockd.raft.peer_messages import Report

ASK_EVERY_S = 0.2


@dataclass(slots=True)
class Joining:
    others: frozenset[int]
    terms: dict[int, int] = field(default_factory=dict)
    empty_logs: dict[int, bool] = field(default_factory=dict)
    are_blank: dict[int, bool] = field(default_factory=dict)
    """By the latest answers, since begin_search()."""

    def note(self, peer: int, term: int, report: Report) -> None:
        """A report counts for the rest of this life: logs that were empty after this node began are enough."""
        self.terms[peer] = max(self.terms.get(peer, 0), term)
        self.empty_logs.setdefault(peer, report.last_index <= 1)
        self.are_blank[peer] = report.blank

    def forget(self, peer: int) -> None:
        """Discard the report of a peer that has turned out to be of another cluster."""
        for reported in (self.terms, self.empty_logs, self.are_blank):
            reported.pop(peer, None)

    @property
    def highest_term(self) -> int:
        return max(self.terms.values(), default=0)

    def begin_search(self) -> frozenset[int]:
        """For a leader, to catch up. Returns who is to be asked again."""
        self.are_blank.clear()
        return self.others

    def end_search(self) -> None:
        """Without a leader. Raises Fatal where there will never be one: those who may vote are no majority."""
        members, new = len(self.others) + 1, 1 + sum(self.are_blank.values())
        if len(self.are_blank) == len(self.others) and 2 * (members - new) <= members:
            raise Fatal(
                f"this node can never take part: the stores of {new} of the {members} members are new, its own among "
                "them, and the others are no majority. If nodes were added to cluster.yml: start the old ones once "
                "with the file as it was, then with the new one, and let the new nodes in with `lockd member add`. If "
                "this is a new cluster, a node was started on an old data directory. If stores were lost, see "
                "docs/troubleshooting.md"
            )

    @property
    def missing(self) -> list[int]:
        return sorted(self.others - self.empty_logs.keys())

    @property
    def may_found(self) -> bool:
        """Whether nothing was ever acknowledged in this cluster."""
        return not self.missing and all(self.empty_logs.values())

    @property
    def must_catch_up(self) -> bool:
        return not self.missing and not all(self.empty_logs.values())
