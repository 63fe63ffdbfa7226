"""What a leader does: commands gather in lanes, and it closes them into entries that its clock stamps."""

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
    """A node has one for all its life. It does nothing while `reign` is None."""

    def __init__(
        self, members: Members, gate: Gate, clock: Clock, rng: random.Random, settings: Settings, judge: Judge
    ) -> None:
        self._rng = rng
        self._members, self._engine, self._journal = members, members.engine, members.journal
        self._gate, self._clock, self._settings, self._judge = gate, clock, settings, judge
        self.reign: Reign | None = None
        self.open = Commands(judge)
        self.closed: tuple[bytes, Entry] = (b"", Batch(epoch=0, stamp_ms=0))
        """The entry that was closed here last, so that it need not be decoded."""
        self.hands_over_to = frozenset[int]()
        self.looks_around = False
        """Set at each tick: before the next entry it is asked whether a newer version, or a lost disk, is due."""
        self.wants_checkpoint = False
        """Set at each tick: whether the next entry is to be a checkpoint (safeguards/digests.py)."""
        self.answered: set[int] = set()
        """Other nodes whose callers were answered by entries since tell_commit()."""

    def follow(self, state: State) -> None:
        """Begins a reign, or ends one, as the engine says. What was open is sent again by the nodes that wait."""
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
        """A follower's commands. One that leads no more drops them: their node sends them to the next leader."""
        if self.reign and self._engine.is_leader:
            self.open.put_from(peer, proposed(commands, peer, state))

    def close_entry(self, state: State) -> None:
        """Group commit: what arrived while the last round ran becomes one entry."""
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
        # A learner of a busy leader has caught up only at some entries, so each entry asks.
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
        """At most one change of the members is in an entry."""
        is_busy = own is not None
        for proposal in taken:
            if ChangeMember not in map(type, proposal.commands):
                continue
            for place, command in enumerate(proposal.commands):
                if isinstance(command, ChangeMember):
                    decided = self._members.decide(command, is_busy=is_busy)
                    is_busy |= not decided.refused
                    proposal.commands[place], proposal.encoded[place] = decided, codec.pack(decided)
        return [Proposal(commands=[own], encoded=[codec.pack(own)]), *taken] if own else taken

    def note_applied(self, entry: Entry, applied: Applied, state: State) -> None:
        reign, scalars = self.reign, state.scalars
        if reign and isinstance(entry, BeginEpoch) and reign.term == entry.epoch == scalars.epoch and not reign.begun:
            reign.begin(scalars.clock_ms, self._clock.monotonic())
        if self._engine.is_leader:
            self.answered.update(map(_node_of, applied.answers))
            self.answered.discard(self._members.me)

    def tell_commit(self, *, is_idle: bool) -> None:
        """Followers hear with the next entry what is committed; at once if their callers wait, or if nothing comes."""
        answered, self.answered = self.answered, set()
        if self._engine.told < self._journal.commit:
            self._engine.tell_commit(self._members.followers if is_idle else answered)


def entry_of(
    taken: Sequence[Proposal], epoch: int, stamp_ms: int, wall_ms: int, version: int, *, is_checkpoint: bool = False
) -> tuple[bytes, Batch]:
    """What a leader closes with these: as the log has it, and as it is applied. version: the one in force."""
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
