"""Implements pre-vote (Ongaro, Consensus: Bridging Theory and Practice, section 9.6).

Before a node raises its term and campaigns, it asks the voters whether they would elect it. They refuse while they hear
from a leader. So a node that is cut off, or that can send but not receive, cannot depose a healthy leader.

A pre-vote promises nothing and is never stored. Safety rests on the real election alone.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from lockd.raft.engine.messages import PreVoteGrant, RequestPreVote
from lockd.raft.journal import Journal
from lockd.raft.settings import Timing


class _Request(NamedTuple):
    round: int
    log_end: tuple[int, int]
    """The term and the index of the candidate's last entry."""
    received_at: float


class PreVote:
    """Tracks this node's own pre-vote round, and answers the pre-vote requests of its peers."""

    def __init__(self, me: int, journal: Journal, timing: Timing) -> None:
        self._me = me
        self._journal = journal
        self._timing = timing
        self._round = 0
        self._first_round = 0
        """The round since which this node has been asking without interruption."""
        self._grants = set[int]()
        self._requests: dict[int, _Request] = {}
        self._leader_heard_at = float("-inf")
        self.waits_until = float("-inf")
        """Until this time, the node neither starts a round nor grants a request."""
        self.is_running = False
        """Whether this node is waiting for answers to its own pre-vote."""

    @property
    def _log_end(self) -> tuple[int, int]:
        return self._journal.term_of(self._journal.last), self._journal.last

    def start(self) -> RequestPreVote:
        """Begins a new round, and returns the request that goes to every other voter."""
        self._round += 1
        if not self.is_running:
            self._first_round = self._round
        self._grants.clear()
        self.is_running = True
        term, index = self._log_end
        return RequestPreVote(self._round, last_index=index, last_term=term)

    def note_grant(self, peer: int, message: PreVoteGrant) -> None:
        """Counts a grant for the current round, even if it answers an earlier one, as it does over a slow link."""
        if self._first_round <= message.round <= self._round:
            self._grants.add(peer)

    def is_won(self, others: Collection[int]) -> bool:
        """Returns whether this node and the voters that granted its request are a quorum."""
        return self.is_running and 2 * (1 + len(self._grants.intersection(others))) > len(others) + 1

    def note_leader(self, now: float) -> None:
        """Records that a leader is alive, which ends this node's own round."""
        self._leader_heard_at = now
        self.is_running = False

    def forget_leader(self) -> None:
        """Records that the leader's process is dead, so that no election timeout has to pass first."""
        self._leader_heard_at = float("-inf")

    def note_request(self, peer: int, message: RequestPreVote, now: float) -> None:
        self._requests[peer] = _Request(message.round, (message.last_term, message.last_index), now)

    def grants(self, now: float) -> Iterator[tuple[int, PreVoteGrant]]:
        """Yields each peer whose request can be granted now, with the answer.

        A request waits for one heartbeat interval before it is dropped: the peer may only have been a moment quicker to
        learn that the leader is dead. If two nodes ask at once, the one with the shorter log or the higher ID gives up
        its own round, so that they do not split the real vote.
        """
        if not self._requests or now < self.waits_until or now - self._leader_heard_at < self._timing.election_min:
            return
        requests, self._requests = self._requests, {}
        for peer, request in sorted(requests.items()):
            if now - request.received_at <= self._timing.heartbeat and request.log_end >= self._log_end:
                if request.log_end > self._log_end or peer < self._me:
                    self.is_running = False
                yield peer, PreVoteGrant(request.round)
