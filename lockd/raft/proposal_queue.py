"""Queues the proposals that wait for a log entry, and shares each entry fairly among callers."""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress, repeat
from operator import attrgetter

import structlog

from lockd.machine import versions
from lockd.machine.commands import Call, Command, Deny
from lockd.machine.outcomes import Refusal
from lockd.machine.state import State
from lockd.raft import codec
from lockd.raft.errors import CodecError
from lockd.raft.proposals import FIRST, Proposal, together

log = structlog.get_logger("lockd.raft.leading")

BATCH_BYTES, BATCH_WEIGHT = 256 * 1024, 256
"""An entry takes no more than this. What arrives meanwhile waits until it is applied, whoever asks for it."""

OPEN_BYTES_MAX = 32 * 1024 * 1024
"""Of one caller's commands that wait for the log; beyond it peers' proposals are dropped and come again."""

SHARE, PRESENT_TAKES = 16, 64
"""While there was another lane so many entries ago, or less, each gets a sixteenth of an entry."""

Judge = Callable[[str, Command | None], Refusal | None]
"""Whether whoever has this credential may give this command: UNKNOWN_CALLER, DENIED, or None where they may.

Without a command: whether the credential is known (still); what it is good for was looked at before.
"""

_call_of: Callable[[Command], Call] = attrgetter("call")


def allow(_credential: str, _command: Command | None) -> None:
    """Of a cluster that asks nobody who they are."""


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
