"""Implements the leader's role: it batches queued commands into log entries and timestamps them."""

import random
from collections.abc import Sequence
from operator import attrgetter

import structlog

from lockd.clock import Clock
from lockd.machine import versions
from lockd.machine.commands import Batch, BeginEpoch, ChangeMember, Command, Entry
from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from lockd.proto import log_pb2 as pb
from lockd.raft import codec
from lockd.raft.leader_term import Reign as Reign  # reexport
from lockd.raft.leader_term import is_due
from lockd.raft.membership.members import Members
from lockd.raft.proposal_queue import BATCH_BYTES, BATCH_WEIGHT, Commands, Judge, proposed
from lockd.raft.proposals import Proposal
from lockd.raft.settings import Settings
from lockd.raft.version_gate import Gate

log = structlog.get_logger("lockd.raft.leading")


_node_of = attrgetter("call.node")


class Leading:
    """Appends entries while this node is the leader. It lives as long as the replica, and is idle between terms."""

    def __init__(
        self, members: Members, gate: Gate, clock: Clock, rng: random.Random, settings: Settings, judge: Judge
    ) -> None:
        self._rng = rng
        self._members, self._engine, self._journal = members, members.engine, members.journal
        self._gate, self._clock, self._settings, self._judge = gate, clock, settings, judge
        self.reign: Reign | None = None
        self.open = Commands(judge)
        self.closed: tuple[bytes, Entry] = (b"", Batch(epoch=0, stamp_ms=0))
        """The last batch that this node appended, encoded and decoded, so that applying it needs no decoding."""
        self.hands_over_to = frozenset[int]()
        """The voters to which leadership should be transferred. It is empty if no transfer is wanted."""
        self.looks_around = False
        """Whether to check for a version upgrade or a lost store before the next entry. Each tick sets it."""
        self.wants_checkpoint = False
        """Whether the next entry should be a checkpoint (safeguards/digests.py). Each tick updates it."""
        self.answered: set[int] = set()
        """The other nodes whose calls were answered by entries applied since send_commit_index() last ran."""

    def follow(self, state: State) -> None:
        """Begins or ends a term of leadership to match the engine's role.

        The queue is discarded when a term ends. The nodes whose callers are waiting send their commands again.
        """
        term, reign = self._journal.term, self.reign
        if reign and not (self._engine.is_leader and reign.term == term):
            log.info("no longer leading", term=reign.term)
            self.reign, self.open = None, Commands(self._judge)
        if self._engine.is_leader and not self.reign:
            self.reign = Reign(term, self._settings.timing.election_max)
            self._members.begin_reign()
            log.info("leading", term=term)
            self._engine.append(codec.encode_begin(term, max(state.scalars.version, versions.FIRST)))

    def take(self, peer: int, commands: Sequence[tuple[bytes, str]], state: State) -> None:
        """Queues a follower's commands. A former leader drops them, and the follower sends them to the next one."""
        if self.reign and self._engine.is_leader:
            self.open.put_from(peer, proposed(commands, peer, state))

    def close_entry(self, state: State) -> None:
        """Appends the commands that arrived during the last replication round as one entry (group commit).

        At most one entry is in flight at a time. A leadership transfer or a version upgrade takes precedence.
        """
        reign, members, now = self.reign, self._members, self._clock.monotonic()
        if reign is None or not reign.begun:
            return
        stamp_ms, version = reign.read(now), state.scalars.version
        if reign.in_flight > self._journal.applied:
            return
        heirs = self.hands_over_to or (now < members.hands_over_until and members.others)
        if heirs and self._engine.transfer(heirs):
            return
        looks, self.looks_around = self.looks_around, False
        if looks and (agreed := self._gate.agreed(members.followers)) > version:
            log.info("a newer machine version takes effect", version=agreed)
            reign.in_flight = self._engine.append(self._version_entry(reign.term, agreed, state))
            return
        # Under load a learner is fully caught up only now and then, so this is checked before every entry.
        change = members.next_change() if looks or members.roster.learners else None
        if not (self.open.lanes or change or members.is_due or self.wants_checkpoint or is_due(state, stamp_ms)):
            return
        taken = self._decided(change, self.open.take(BATCH_BYTES, BATCH_WEIGHT))
        wall_ms = int(1000 * self._settings.wall())
        self.closed = entry_of(taken, reign.term, stamp_ms, wall_ms, version, is_checkpoint=self.wants_checkpoint)
        self.wants_checkpoint = False
        reign.in_flight = self._engine.append(self.closed[0])

    def _version_entry(self, epoch: int, version: int, state: State) -> bytes:
        """Return the entry that raises the machine version. From version 5 on it gives the cluster its ID."""
        if version < versions.IDENTITY or state.scalars.cluster_id:
            return codec.encode_begin(epoch, version)
        return codec.encode_begin(epoch, version, self._rng.randrange(1, 2**64), self._journal.last + 1)

    def _decided(self, own: ChangeMember | None, taken: list[Proposal]) -> list[Proposal]:
        """Validates the membership changes in a batch, and adds the leader's `own` change. An entry may make only
        one.
        """
        is_busy = own is not None
        for proposal in taken:
            for place, command in enumerate(proposal.commands):
                if isinstance(command, ChangeMember):
                    decided = self._members.decide(command, is_busy=is_busy)
                    is_busy |= not decided.refused
                    proposal.commands[place], proposal.encoded[place] = decided, codec.pack(decided)
        return [Proposal(commands=[own], encoded=[codec.pack(own)]), *taken] if own else taken

    def note_applied(self, entry: Entry, applied: Applied, state: State) -> None:
        """Starts the leader's clock when its BeginEpoch is applied, and records which nodes' calls were answered."""
        reign, scalars = self.reign, state.scalars
        if reign and isinstance(entry, BeginEpoch) and reign.term == entry.epoch == scalars.epoch and not reign.begun:
            reign.begin(scalars.clock_ms, self._clock.monotonic())
        if self._engine.is_leader:
            self.answered.update(map(_node_of, applied.answers))
            self.answered.discard(self._members.me)

    def tell_commit(self, *, is_idle: bool) -> None:
        """Sends the commit index to the followers whose callers are waiting, or to all if the leader is idle.

        The other followers learn it from the next entry.
        """
        answered, self.answered = self.answered, set()
        if self._engine.told < self._journal.commit:
            self._engine.tell_commit(self._members.followers if is_idle else answered)


def entry_of(
    taken: Sequence[Proposal], epoch: int, stamp_ms: int, wall_ms: int, version: int, *, is_checkpoint: bool = False
) -> tuple[bytes, Batch]:
    """Returns the batch for these proposals, both encoded for the log and decoded. `version` is the one in force."""
    commands: list[Command] = []
    packed: list[bytes] = []
    for proposal in taken:
        commands += proposal.commands
        packed += proposal.encoded
    if version >= versions.PACKED:
        data = pb.Entry(
            epoch=epoch, stamp_ms=stamp_ms, packed=packed, wall_ms=wall_ms, checkpoint=is_checkpoint
        ).SerializeToString()
    else:
        data = codec.encode_batch(epoch, stamp_ms, list(map(codec.encode_command, commands)), wall_ms)
    return data, Batch(
        epoch=epoch, stamp_ms=stamp_ms, commands=tuple(commands), wall_ms=wall_ms, is_checkpoint=is_checkpoint
    )
