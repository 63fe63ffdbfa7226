"""What a leader does: commands gather in lanes, and it closes them into entries that its clock stamps."""

import random
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import compress, repeat
from operator import attrgetter

import structlog

from lockd.clock import Clock
from lockd.machine import versions
from lockd.machine.commands import Batch, BeginEpoch, Call, ChangeMember, Command, Deny, Entry
from lockd.machine.outcomes import Applied, Refusal
from lockd.machine.state import State
from lockd.proto import log_pb2 as pb
from lockd.raft import codec
from lockd.raft.errors import CodecError
from lockd.raft.membership.members import Members
from lockd.raft.pending_calls import FIRST, Proposal, together
from lockd.raft.settings import Settings
from lockd.raft.version_gate import Gate

log = structlog.get_logger("lockd.raft.leading")

BATCH_BYTES, BATCH_WEIGHT = 256 * 1024, 256
"""An entry takes no more than this. What arrives meanwhile waits until it is applied, whoever asks for it."""

OPEN_BYTES_MAX = 32 * 1024 * 1024
"""Of one caller's commands that wait for the log; beyond it peers' proposals are dropped and come again."""

SHARE, PRESENT_TAKES = 16, 64
"""While there was another lane so many entries ago, or less, each gets a sixteenth of an entry."""

IDLE_ENTRY_MS = 400
"""While a lease runs, a leader lets the cluster's clock fall behind its reading by no more than this.

When it dies so much is lost, and leases end later by it.
"""

Judge = Callable[[str, Command | None], Refusal | None]
"""Whether whoever has this credential may give this command: UNKNOWN_CALLER, DENIED, or None where they may.

Without a command: whether the credential is known (still); what it is good for was looked at before.
"""

_call_of: Callable[[Command], Call] = attrgetter("call")
_node_of = attrgetter("call.node")


def allow(_credential: str, _command: Command | None) -> None:
    """Of a cluster that asks nobody who they are."""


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


# -- its clock


@dataclass(slots=True)
class Reign:
    """From the moment a node leads in a term until it no longer does.

    It may close entries once its BeginEpoch has been applied here. Its reading is clock_ms at that entry plus
    the monotonic time since; between two turns of the loop it goes on by at most `cap_s`, since a leader that
    was stopped must not end leases whose renewals lie in its sockets.
    """

    term: int
    cap_s: float
    begun: bool = False
    in_flight: int = 0
    """Index of the entry that was closed last and is not applied yet; 0: none."""
    _reading_ms: float = 0.0
    _read_at: float = 0.0

    def begin(self, clock_ms: int, now: float) -> None:
        """BeginEpoch was applied at clock_ms, now."""
        self.begun, self._reading_ms, self._read_at = True, float(clock_ms), now

    def read(self, now: float) -> int:
        """The stamp for an entry closed now, in ms. To be taken once a turn, after the commands in it arrived."""
        self._reading_ms += 1000 * min(max(0.0, now - self._read_at), self.cap_s)
        self._read_at = now
        return int(self._reading_ms)


def is_due(state: State, stamp_ms: int) -> bool:
    """Whether time alone asks for an entry."""
    if stamp_ms - state.scalars.clock_ms < IDLE_ENTRY_MS and not state.may_end_before(stamp_ms):
        return False
    record_end = state.next_record_end_ms()
    if record_end is not None and stamp_ms > record_end + IDLE_ENTRY_MS:
        return True
    bound = state.next_bound_ms()
    if bound is None:
        return False
    return stamp_ms > bound or stamp_ms - state.scalars.clock_ms >= IDLE_ENTRY_MS


# -- its lanes


class Commands:
    """What waits for an entry. A command that is sent again while it waits takes no second place.

    Lanes take turns. While there is more than one, none fills an entry: the others wait for its end.
    """

    def __init__(self, judge: Judge = allow) -> None:
        """judge: what a leader asks before it takes a command; whom it refuses gets Deny in its place."""
        self._judge = judge
        self.lanes: OrderedDict[str, deque[Proposal]] = OrderedDict()
        """Those in which something waits, in the order of their turns."""
        self._bytes: dict[str, int] = {}
        self._calls: set[Call] = set()
        self._takes = 0
        self._last_lane = FIRST
        self._last_at = self._other_at = -PRESENT_TAKES
        """In takes: when that lane had something last, and when any other one."""

    def __len__(self) -> int:
        return len(self._calls)

    def size(self, lane: str) -> int:
        """Bytes that wait there."""
        return self._bytes.get(lane, 0)

    def put(self, proposal: Proposal, *, is_judged: bool = True) -> None:
        """is_judged: by this node. Another one may know less."""
        calls = list(map(_call_of, proposal.commands))
        if not self._calls.isdisjoint(calls):
            _keep(proposal, [call not in self._calls for call in calls])
            if not proposal.commands:
                return
        if not is_judged:
            _deny(proposal, [self._judge(proposal.credential, command) for command in proposal.commands])
        self._calls.update(calls)
        lane = proposal.lane
        if lane not in self.lanes:
            self.lanes[lane], self._bytes[lane] = deque((proposal,)), proposal.size
            return
        self._bytes[lane] += proposal.size
        if proposal.keeps:
            self.lanes[lane].appendleft(proposal)
        else:
            self.lanes[lane].append(proposal)

    def put_from(self, peer: int, proposals: Iterable[Proposal]) -> None:
        """A follower's, as far as there is room for them."""
        for proposal in proposals:
            if self.size(proposal.lane) > OPEN_BYTES_MAX:
                log.warning("proposal dropped: too many wait for the log", peer=peer)
            else:
                self.put(proposal, is_judged=False)

    def take(self, bytes_max: int, weight_max: int) -> list[Proposal]:
        """As many as stay within both, at least one if there is one. Whose caller is unknown by now is denied."""
        taken: list[Proposal] = []
        lanes, size, heavy = self.lanes, 0, 0
        share = self._share(weight_max)
        if FIRST in lanes:
            lanes.move_to_end(FIRST, last=False)
        turns = deque(zip(lanes, repeat(share)))
        while turns:
            lane, left = turns.popleft()
            proposal = lanes[lane][0]
            size, heavy = size + proposal.size, heavy + proposal.weight
            if taken and (size > bytes_max or heavy > weight_max):
                break
            if proposal.credential and (refusal := self._judge(proposal.credential, None)):
                _deny(proposal, [refusal] * len(proposal.commands))
            taken.append(lanes[lane].popleft())
            self._calls.difference_update(map(_call_of, proposal.commands))
            self._bytes[lane] -= proposal.size
            if not lanes[lane]:
                del lanes[lane], self._bytes[lane]
            elif lane == FIRST:
                turns.appendleft((lane, left))
            else:
                lanes.move_to_end(lane)
                if left > proposal.weight:
                    turns.append((lane, left - proposal.weight))
        return taken

    def _share(self, weight_max: int) -> int:
        """How much each lane may give to this entry."""
        self._takes += 1
        for lane in self.lanes:
            if lane != FIRST:
                if lane != self._last_lane:
                    self._last_lane, self._other_at = lane, self._last_at
                self._last_at = self._takes
        return weight_max // SHARE if self._other_at > self._takes - PRESENT_TAKES else weight_max


def _keep(proposal: Proposal, chosen: Sequence[bool]) -> None:
    """These of its commands. Its weight stays."""
    proposal.commands = list(compress(proposal.commands, chosen))
    proposal.encoded = list(compress(proposal.encoded, chosen))
    proposal.size = sum(map(len, proposal.encoded))


def _deny(proposal: Proposal, refusals: Sequence[Refusal | None]) -> None:
    """Each command that is refused."""
    for place, refusal in enumerate(refusals):
        if refusal is not None:
            deny = Deny(call=proposal.commands[place].call, is_known=refusal is not Refusal.UNKNOWN_CALLER)
            proposal.commands[place], proposal.encoded[place] = deny, codec.pack(deny)


# -- what followers bring


def for_the_leader(proposals: Iterable[Proposal]) -> Iterator[list[tuple[bytes, str]]]:
    """A follower's commands as peers send them, each with its credential. A list is as much as an entry takes."""
    commands = Commands()
    for proposal in proposals:
        commands.put(proposal)
    while commands:
        taken = commands.take(BATCH_BYTES, BATCH_WEIGHT)
        yield [(codec.encode_command(command), each.credential) for each in taken for command in each.commands]


def proposed(commands: Iterable[tuple[bytes, str]], peer: int, state: State) -> Iterator[Proposal]:
    """What a follower proposes, without what must not enter the log. state: what this leader has applied."""
    by_credential: dict[str, list[Command]] = {}
    for encoded, credential in commands:
        try:
            command = codec.decode_proposal(encoded, peer)  # what cannot be applied must not enter the log
        except CodecError as error:
            log.warning("proposal dropped", peer=peer, error=str(error))
            continue
        if versions.is_in_force(state, type(command)):  # else this leader has yet to apply what is committed
            by_credential.setdefault(credential, []).append(command)
    for credential, asked in by_credential.items():
        yield from together(asked, credential, lane=credential or f"node {peer}")
