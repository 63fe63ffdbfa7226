"""Tracks the cluster's members and the nodes that ask to join, and decides a leader's next membership change.

A member is a node ID together with a storage ID, which identifies one data directory. Until the first change the log
lists no members, and nodes vote by their node IDs alone. Each rule below prevents a specific failure:

- A change takes effect when it is applied, and carries the number of earlier changes (machine/members.py). Otherwise
  two changes could overlap.
- Votes and acknowledgements count only from the listed storage ID. Otherwise a node that lost its data could vote twice
  or help a deposed leader.
- A leader discards a node's acknowledgements when another storage ID appears under its node ID. Otherwise it could
  answer a call whose entry is no longer stored on a quorum.
- A replacement store joins as a learner, and votes once it has acknowledged every applied entry. Otherwise commits
  would wait for a node that is still copying the state.
- A change requires that a quorum of the resulting voters is responsive. Otherwise it could remove the quorum.
- A removed node keeps voting until it gets a RemovalNotice from a node that has applied an entry committed without it.
  Otherwise the others could wait for its vote forever.
- A removed node reports its commit index to the others. Its log may be longer than theirs, so that they cannot get its
  vote, and this is how they learn that they no longer need it.
- A candidate steps down when it applies a change of the voters. Otherwise it could win with the vote of a removed node,
  possibly its own.
- A removed storage ID gets no reply except the RemovalNotice. Otherwise it could depose leaders.
- Messages from unlisted storage IDs are handled, because a lagging node must be able to vote for a newer member.
"""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from lockd.clock import Clock
from lockd.machine import commands as c
from lockd.machine.members import DRAWN, Roster
from lockd.machine.state import State
from lockd.machine.tables import GONE, LEARNS, VOTES, Scalars
from lockd.raft.engine.adapter import Engine
from lockd.raft.errors import Removed, VotersDropped
from lockd.raft.journal import Journal
from lockd.raft.membership.peer_reports import ASK_EVERY_S
from lockd.raft.peer_messages import Ask, Content, Envelope, Gone, Report
from lockd.raft.safeguards.problems import name_nodes
from lockd.raft.settings import Timing

log = structlog.get_logger("lockd.raft.members")

APPLICATION_S = 1.0
"""A join request expires unless the node repeats it within this time."""

UNLED_S = 1.0
"""A learner that has not heard from a leader for this long asks its peers whether it was removed."""

HAND_OVER_S = 2.0
"""A leader that is asked to remove itself tries to transfer leadership for this long."""

BUSY = "another change is under way"

REPLACED_AFTER_S = 10.0
"""A member's store is considered lost if it is silent this long while another store asks to join in its place."""


class Applicant(NamedTuple):
    """Records a node's latest request to be added to the cluster."""

    disk: int
    asked_at: float
    reaches: frozenset[int]


class Members:
    """Tracks the members according to the applied state, filters their messages, and validates membership changes."""

    def __init__(
        self,
        me: int,
        file: frozenset[int],
        state: State,
        engine: Engine,
        clock: Clock,
        chance: random.Random,
        timing: Timing,
        say: Callable[[int, Content], None],
    ) -> None:
        self.me, self.file = me, file
        """This node's ID, and the IDs of all nodes in cluster.yml."""
        self.journal, self.engine, self._clock, self._say = engine.journal, engine, clock, say
        self._answers_within_s = timing.election_min
        if not self.journal.joined and not self.journal.disk:
            self.journal.set_disk(chance.getrandbits(61) | DRAWN)
        self._heard_at: dict[int, float] = {}
        """The time of the last message from each storage ID."""
        self._founders: dict[int, int] = {}
        """The storage ID that each voter has used in this leader's term. It is used until the log lists the members.

        A node that rejoins before then must do so through this leader, which therefore sees its new storage ID first.
        """
        self._applicants: dict[int, Applicant] = {}
        """The latest join request of each node, by node ID."""
        self._told_gone = 0
        self._is_file_checked = False
        self.settled = Roster({})
        """The configuration that committed the last applied batch. A quorum knows it, and needs no removed node."""
        self.hands_over_until = float("-inf")
        """The time until which this leader tries to transfer leadership to any other voter."""
        self._asked_at = self._leads_since = float("-inf")
        self.roster = Roster({})
        self.others: frozenset[int]
        """The IDs of all voters except this node."""
        self.followers: frozenset[int]
        """The nodes to which this node replicates the log when it leads: the other voters and the learners."""
        self.follow(state)

    # -- the configuration

    @property
    def disk(self) -> int:
        return self.journal.disk or self.me

    @property
    def epoch(self) -> int:
        """The epoch of the applied state."""
        return self._state.scalars.epoch

    @property
    def scalars(self) -> Scalars:
        """The single values of the applied state, such as its clock, version and cluster ID."""
        return self._state.scalars

    @property
    def is_member(self) -> bool:
        """Whether this node, with its current storage ID, is a voter or a learner."""
        return self._is(self.me, self.disk, self.roster.voters) or self._is(self.me, self.disk, self.roster.learners)

    def follow(self, state: State) -> None:
        """Updates the configuration from the applied state."""
        self._state = state
        self._set(Roster.of(state, voters_at_first(self.journal, self.file)))

    def _set(self, now: Roster) -> None:
        before, self.roster = self.roster, now
        self.others = frozenset(now.voters) - {self.me}
        self.followers = self.others.union(now.learners)
        live = [*now.voters, *now.learners]
        self.engine.set_members(
            now.voters, now.learners, [node for node in live if before.disk_of(node) != now.disk_of(node)]
        )
        self.engine.may_stand = self._is(self.me, self.disk, now.voters)
        if now.is_listed:
            log.info("members", votes=[*now.voters], learns=[*now.learners])
        if self.complaint:
            log.warning(self.complaint)
        if now.is_listed and self.is_member and not self.journal.joined:
            self.engine.join()
        has_old_votes = self.engine.role == "candidate" and now.voters != before.voters
        if has_old_votes or (self.engine.is_leader and not self.engine.may_stand):
            self.engine.lay_down()

    def _is(self, node: int, disk: int, among: Iterable[int]) -> bool:
        """Returns whether a node is in `among`, and uses the storage ID that the configuration expects of it."""
        if node not in among:
            return False
        return self.roster.disk_of(node) == disk if self.roster.is_listed else disk < DRAWN

    def found(self, voters: frozenset[int]) -> None:
        """Makes a node with an empty store a voter by its node ID alone, while the log does not list the members."""
        self.journal.set_founders(voters)
        self.journal.set_disk(self.disk % DRAWN | DRAWN >> 1)
        self.engine.join()
        self._set(Roster({node: node for node in sorted(voters)}))

    @property
    def complaint(self) -> str:
        """A warning that describes how cluster.yml and the log disagree about the members, or an empty string."""
        members = self.roster.voters.keys() | self.roster.learners.keys()
        if not self.roster.is_listed and (unnamed := members - self.file):
            return (
                f"cluster.yml does not name {name_nodes(unnamed)}, which this node still counts among the voters: "
                "name all members in the file, and take nodes out with `lockd member remove`"
            )
        if not self.roster.is_listed or self.file == members:
            return ""
        if strange := sorted(self.file - members):
            return f"cluster.yml names node {strange[0]}, which is no member: take it out, or let it in"
        return (
            f"cluster.yml does not name node {min(members - self.file)}, which is a member: this node cannot reach it"
        )

    def read(self, file: frozenset[int]) -> None:
        """Records the nodes in a reloaded cluster.yml. This does not change the voters before the next start."""
        self.file = file
        if self.complaint:
            log.warning(self.complaint)

    def note_leader(self) -> None:
        """Remember the voters in a store of an early release, now that the cluster is seen to work with them."""
        if not self.journal.founders and self.journal.joined and not self.roster.is_listed:
            self.journal.set_founders(frozenset(self.roster.voters))

    def note_voters(self, voters_of_peers: Mapping[int, frozenset[int]]) -> None:
        """Remember a change of the voters that cluster.yml has made, given whom each joined peer counts as voters.

        A new voter is remembered once it has joined. One that the file leaves out is forgotten once all remaining
        voters count without it. Until then the file may be wrong, so the next one is compared with the real voters.
        """
        voters, founders = frozenset(self.roster.voters), self.journal.founders
        if voters == founders or not founders or not self.journal.joined or self.roster.is_listed:
            return
        if all(voters_of_peers.get(peer) == voters for peer in self.others):
            self.journal.set_founders(voters)
        elif joined := {peer for peer in voters - founders if voters_of_peers.get(peer)}:
            self.journal.set_founders(founders | joined)

    # -- messages from peers

    def admit(self, peer: int, envelope: Envelope) -> Content | None:
        """Returns the content of a peer's envelope if the rules of membership allow it to be handled, or None."""
        content, disk, now = envelope.content, envelope.disk or peer, self._clock.monotonic()
        self._heard_at[disk] = now
        if disk < DRAWN and envelope.term == self.journal.term:
            self._founders[peer] = disk
        elif self._founders.get(peer) != disk:
            self._founders.pop(peer, None)
        votes = self._is(peer, disk, self.roster.voters)
        learns = not votes and self._is(peer, disk, self.roster.learners)
        if not votes and not learns:
            self.engine.forget(peer)
        if isinstance(content, Gone):
            self._told_gone = content.disk
            return None
        if disk in self.roster.gone:
            if disk in self.settled.gone:  # until then the others may need its vote
                self._say(peer, Gone(disk))
            return None
        if isinstance(content, Ask) and content.applies:
            self._applicants[peer] = Applicant(disk, now, content.reaches)
        if not isinstance(content, dict) or content["type"] not in ("response_vote", "next_node_idx"):
            return content
        if votes or (learns and content["type"] != "response_vote"):
            return content
        if content["type"] == "response_vote" or self.roster.is_listed or peer not in self.roster.voters:
            return None
        return {**content, "success": False, "reset": True}  # a rejoining voter may only report its position

    def report(self) -> Report:
        """Returns this node's answer to a LogQuery."""
        journal, roster = self.journal, self.roster
        return Report(not journal.joined, journal.last, is_listed=roster.is_listed, members=frozenset(roster.voters))

    def ask_around(self, now: float, led_at: float, connected: Iterable[int]) -> None:
        """Sends a LogQuery to the peers if this node may have been removed, so that they can confirm it.

        A removed node keeps voting until the others no longer need it. A learner never campaigns, so it would not find
        out about its removal without asking. `leader_contact_at` is when this node last heard from a leader.
        """
        if self.engine.may_stand or not self.journal.joined or now - self._asked_at < ASK_EVERY_S:
            return
        if self.is_member and now - led_at < UNLED_S:
            return
        self._asked_at = now
        commit = self.journal.commit
        applies = not self.is_member and self.disk not in self.roster.gone
        for peer in sorted(connected):
            self._say(peer, Ask(applies, committed=commit, committed_term=self.journal.term_of(commit)))

    def check(self) -> None:
        """Raises Removed if a peer has confirmed this node's removal, and VotersDropped for a wrong cluster.yml."""
        if self._told_gone == self.disk:
            raise Removed(
                f"node {self.me} was removed from the cluster, or another disk took its place. "
                "Empty its data directory to let it join anew"
            )
        if not self._is_file_checked and not self.engine.has_backlog:  # the backlog may hold changes of the members
            self._is_file_checked = True
            self._check_file()

    def _check_file(self) -> None:
        voters = self.roster.voters.keys()
        if not self.journal.joined or 2 * len(voters & self.file) > len(voters):
            return
        if self.roster.is_listed and (not self.is_member or self.file - voters - self.roster.learners.keys()):
            return  # the members may have changed while this node was down; it cannot win an election by this file
        raise VotersDropped(
            f"cluster.yml names only {name_nodes(self.file)}, but the data directory of node {self.me} belongs to a "
            f"cluster in which {name_nodes(voters)} vote. Starting without a majority of them could give a lock two "
            "holders. Start this node with a file that names all members. To make the cluster smaller, use `lockd "
            "member remove`. If the other nodes are lost for good, take a backup from this node (`lockd backup`) and "
            "make a new cluster from it (`lockd restore`)"
        )

    # -- a leader's changes

    def begin_reign(self) -> None:
        self._leads_since, self.hands_over_until = self._clock.monotonic(), float("-inf")
        self._founders.clear()
        self.note_leader()

    @property
    def is_due(self) -> bool:
        """Whether the last membership change still needs an entry to be committed by the new configuration."""
        return self.roster.is_listed and self.settled != self.roster

    def next_change(self) -> c.ChangeMember | None:
        """Returns the change that the leader should make unasked, if any: replace a lost store or promote a learner."""
        if not self.roster.is_listed:
            return None
        return next((change for change in self._wanted() if not change.refused), None)

    def _wanted(self) -> Iterator[c.ChangeMember]:
        roster, call = self.roster, c.Call(self.me, 0, 0)
        for node in self._applicants:
            if roster.disk_of(node) and self.applicant(node) and self._silence_s(node) > REPLACED_AFTER_S:
                yield self.decide(c.ChangeMember(call=call, part=LEARNS, node=node))
        ready = [node for node in roster.learners if self.engine.match_index(node) >= self.journal.applied]
        if ready and self._may_vote(ready):
            yield self.decide(c.ChangeMember(call=call, part=VOTES, node=ready[0]))

    def _may_vote(self, ready: list[int]) -> bool:
        """Returns whether to promote a ready learner.

        An even number of voters tolerates no more failures than one voter fewer, so it is only passed through.
        """
        return len(self.roster.voters) % 2 == 0 or len(ready) > 1

    def _silence_s(self, node: int) -> float:
        """Returns how long a member's listed store has been silent, counting at most from this leader's election."""
        heard_at = self._heard_at.get(self.roster.disk_of(node), self._leads_since)
        return self._clock.monotonic() - max(heard_at, self._leads_since)

    def decide(self, ask: c.ChangeMember, *, is_busy: bool = False) -> c.ChangeMember:
        """Returns a requested change with the leader's fields filled in, or with the reason for refusing it.

        The leader must have begun its epoch. `is_busy` means that the same entry already contains a change.
        """
        if is_busy:
            return replace(ask, refused=BUSY, is_passing=True)
        node, part, roster = ask.node, ask.part, self.roster
        if part == GONE and node == self.me and self.others:
            self.hands_over_until = self._clock.monotonic() + HAND_OVER_S
            return replace(ask, refused=f"node {node} leads, and hands over", is_passing=True)
        founders = {} if roster.is_listed else {voter: self._disk_of(voter) for voter in roster.voters}
        disk = self.applicant(node) if part == LEARNS else self._disk_of(node)
        if why := self._objection(node, part, disk, founders):
            return replace(ask, refused=why)
        return replace(
            ask,
            disk=disk,
            after=self._state.scalars.member_changes,
            founders=tuple([c.Founder(*founder) for founder in founders.items()]),
        )

    def _objection(self, node: int, part: int, disk: int, founders: Mapping[int, int]) -> str:
        """Returns the reason why a change must be refused, or an empty string if it is safe."""
        roster = self.roster
        if part == LEARNS and node in self.followers | {self.me} and self.answers(node):
            return f"node {node} is a member, and answers on its disk"
        if silent := [voter for voter, its_disk in founders.items() if not its_disk]:
            return f"node {silent[0]} has not been heard since this leader began"
        if not disk:
            return f"node {node} does not wait to be let in" if part == LEARNS else f"node {node} is no member"
        if part == LEARNS and node not in self.followers:
            reaches = self._applicants[node].reaches
            if apart := [voter for voter in sorted(roster.voters) if voter not in reaches and self.answers(voter)]:
                return (
                    f"node {node} and node {apart[0]} do not reach each other: the cluster.yml of both must name both"
                )
        after = {*roster.voters, node} if part == VOTES else {*roster.voters} - {node}
        answering = [voter for voter in sorted(after) if self.answers(voter)]
        if 2 * len(answering) > len(after):
            return ""
        if not after:
            return f"node {node} is the last one"
        named = ", ".join(map(str, answering)) or "none"
        return f"of the {len(after)} that would remain to vote {named} answers: nothing could be decided any more"

    def applicant(self, node: int) -> int:
        """Returns the storage ID that is currently asking to join under this node ID, or 0."""
        found = self._applicants.get(node)
        return found.disk if found and self._clock.monotonic() - found.asked_at < APPLICATION_S else 0

    @property
    def waiting(self) -> list[int]:
        """The IDs of the nodes that are currently asking to be added."""
        return sorted(node for node in self._applicants if self.applicant(node))

    def answers(self, node: int) -> bool:
        """Returns whether a member's listed store has sent a message within the minimum election timeout."""
        if node == self.me:
            return True
        heard_at = self._heard_at.get(self._disk_of(node), float("-inf"))
        return self._clock.monotonic() - heard_at < self._answers_within_s

    def _disk_of(self, node: int) -> int:
        """Returns a member's storage ID, or 0 if the node is not a member or its storage ID is not known yet."""
        if self.roster.is_listed:
            return self.roster.disk_of(node)
        if node not in self.roster.voters:
            return 0
        return self.disk if node == self.me else self._founders.get(node, 0)


def voters_at_first(journal: Journal, file: frozenset[int]) -> frozenset[int]:
    """Returns the voters to use while the log does not list the members.

    cluster.yml may add voters as long as most of the nodes that it names have voted before. The new nodes query all the
    others, and join by their node IDs. If it names more new nodes than that, the old voters continue and the new nodes
    wait.

    It may drop one voter of three or more, because any quorum of the rest overlaps any quorum of all. If it drops more,
    the voters that the store remembers still count. Otherwise two of five nodes could form their own quorum.

    It cannot bring back a voter that it has dropped. That node may still be running with its old list of voters.
    """
    file -= journal.dropped
    known = journal.founders & file
    if len(journal.founders - file) > 1 or 2 * len(known) <= len(journal.founders):
        return journal.founders or file
    return known if 2 * len(known) <= len(file) else file
