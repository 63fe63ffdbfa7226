"""Commands on their way into the log, in lanes: one caller's many do not stand before another's few."""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress

import structlog
from msgspec import Struct, field

from lockd.machine.commands import (
    Acquire,
    Barrier,
    Batch,
    Call,
    Command,
    Deny,
    Get,
    KeepAlive,
    ListCredentials,
    ListHolds,
    ListQuotas,
    ListRegistered,
    OpenNode,
    Release,
    Renew,
    Withdraw,
)
from lockd.machine.constants import NAMES_PER_PAGE, QUOTAS_MAX, SET_MAX
from lockd.machine.outcomes import Refusal
from lockd.machine.state import State
from lockd.machine.versions import PACKED, is_in_force

from . import codec
from .errors import CodecError

log = structlog.get_logger(__name__)

FIRST, NODES = "\0first", "\0nodes"
"""Lanes of what nodes ask for themselves: what others rest on, and the rest."""

_OF_NODES: dict[type, str] = {OpenNode: FIRST, Withdraw: NODES, Barrier: NODES}
_KEEPING = (KeepAlive, Renew)

ROWS_A_WEIGHT = 10
"""Rows that are read and sent."""

WEIGHT_MAX, BYTES_MAX = 16, 64 * 1024
"""Of commands that stay together: a heavier one, or a longer one, goes alone. While there are other callers, one may
give as much to an entry, and no more.
"""


class Asked(Struct, frozen=True, gc=False):
    """A command on its way to the leader."""

    command: Command
    encoded: bytes
    """Packed."""
    credential: str = ""
    """By which its caller is known; empty where nobody is asked, and for the node's own."""
    lane: str = ""
    """With whom it takes turns: a caller's commands with those of other callers."""


class Proposal(Struct):
    """What one caller asked for at a time. It stays together on its way into the log."""

    credential: str = ""
    lane: str = ""
    keeps: bool = False
    """These commands keep what their caller has, and go before what else that one asks for."""
    commands: list[Command] = field(default_factory=list)
    encoded: list[bytes] = field(default_factory=list)
    """Each of them, packed."""
    weight: int = 0
    size: int = 0
    """Bytes."""


def together(asked: Iterable[Asked]) -> list[Proposal]:
    """What was asked for at a time, put together by who asks."""
    found: list[Proposal] = []
    latest: dict[tuple[str, str, bool], Proposal] = {}
    for each in asked:
        command, encoded = each.command, each.encoded
        kind, weighs, size = type(command), weight(command), len(encoded)
        who = each.credential, _OF_NODES.get(kind, each.lane), kind in _KEEPING
        proposal = latest.get(who)
        if proposal is None or proposal.weight + weighs > WEIGHT_MAX or proposal.size + size > BYTES_MAX:
            proposal = latest[who] = Proposal(*who)
            found.append(proposal)
        proposal.commands.append(command)
        proposal.encoded.append(encoded)
        proposal.weight += weighs
        proposal.size += size
    return found


def proposed(commands: Iterable[tuple[bytes, str]], peer: int, state: State) -> Iterator[Asked]:
    """What a follower proposes, without what must not enter the log. state: what this leader has applied."""
    for encoded, credential in commands:
        try:
            command = codec.decode_proposal(encoded, peer)  # what cannot be applied must not enter the log
        except CodecError as error:
            log.warning("proposal dropped", peer=peer, error=str(error))
            continue
        if is_in_force(state, type(command)):  # else this leader has yet to apply what is committed
            yield Asked(command, codec.pack(command), credential, lane=credential or f"node {peer}")


def weight(command: Command) -> int:
    """About how many times the work of a lock of one name it is, to apply it and to answer it."""
    if type(command) is Acquire:
        return len(command.wants)
    if type(command) is Release:
        return 1
    match command:
        case ListHolds(token=token) if token:
            return 1 + SET_MAX // ROWS_A_WEIGHT
        case ListRegistered(name=name, id=id) if name or id:
            return 1
        case ListHolds(limit=limit):
            is_filtered = bool(command.owner) or command.mode is not None
            return 1 + max(limit, NAMES_PER_PAGE if is_filtered else 0) // ROWS_A_WEIGHT
        case Get(limit=limit) | ListRegistered(limit=limit) | ListCredentials(limit=limit):
            return 1 + limit // ROWS_A_WEIGHT
        case ListQuotas():
            return 1 + QUOTAS_MAX // ROWS_A_WEIGHT
    return 1


Judge = Callable[[str, Command | None], Refusal | None]
"""Whether whoever has this credential may give this command: UNKNOWN_CALLER, DENIED, or None where they may.

Without a command: whether the credential is known (still); what it is good for was looked at before.
"""


def allow(_credential: str, _command: Command | None) -> None:
    """Of a cluster that asks nobody who they are."""


SHARE, PRESENT_TAKES = 16, 64
"""While there was another lane so many entries ago, or less, each gets a sixteenth of an entry."""


class Commands:
    """What waits for an entry. A command that is sent again while it waits takes no second place.

    Lanes take turns. While there is more than one, none fills an entry: the others wait for its end.
    """

    def __init__(self, judge: Judge = allow) -> None:
        """judge: what a leader asks before it takes a command; whom it refuses gets Deny in its place."""
        self._judge = judge
        self._lanes: OrderedDict[str, deque[Proposal]] = OrderedDict()
        self._bytes: dict[str, int] = {}
        self._calls: set[Call] = set()
        self._present: OrderedDict[str, int] = OrderedDict()
        """When each lane had something last, in takes; those of the last PRESENT_TAKES."""
        self._takes = 0

    def __len__(self) -> int:
        return len(self._calls)

    def size(self, lane: str) -> int:
        """Bytes that wait there."""
        return self._bytes.get(lane, 0)

    def put(self, proposal: Proposal, *, is_judged: bool = True) -> None:
        """is_judged: by this node. Another one may know less."""
        calls = [command.call for command in proposal.commands]
        if not self._calls.isdisjoint(calls):
            _keep(proposal, [call not in self._calls for call in calls])
            if not proposal.commands:
                return
        if not is_judged:
            _deny(proposal, [self._judge(proposal.credential, command) for command in proposal.commands])
        lane = self._lanes.setdefault(proposal.lane, deque())
        if proposal.keeps:
            lane.appendleft(proposal)
        else:
            lane.append(proposal)
        self._calls.update(calls)
        self._bytes[proposal.lane] = self._bytes.get(proposal.lane, 0) + proposal.size

    def take(self, bytes_max: int, weight_max: int) -> list[Proposal]:
        """As many as stay within both, at least one if there is one. Whose caller is unknown by now is denied."""
        taken: list[Proposal] = []
        size = heavy = 0
        shares = self._shares(weight_max)
        while (lane := self._next(shares)) is not None:
            proposal = self._lanes[lane][0]
            size, heavy = size + proposal.size, heavy + proposal.weight
            if taken and (size > bytes_max or heavy > weight_max):
                break
            if refusal := self._judge(proposal.credential, None):
                _deny(proposal, [refusal] * len(proposal.commands))
            taken.append(proposal)
            self._calls.difference_update([command.call for command in proposal.commands])
            self._drop_first(lane)
            shares[lane] -= proposal.weight
        return taken

    def _shares(self, weight_max: int) -> dict[str, int]:
        """How much each lane may give to this entry."""
        self._takes += 1
        for lane in self._lanes:
            if lane != FIRST:
                self._present[lane] = self._takes
                self._present.move_to_end(lane)
        while self._present and next(iter(self._present.values())) <= self._takes - PRESENT_TAKES:
            self._present.popitem(last=False)
        share = weight_max // SHARE if len(self._present) > 1 else weight_max
        return {lane: weight_max if lane == FIRST else share for lane in self._lanes}

    def _next(self, shares: dict[str, int]) -> str | None:
        """The lane whose turn it is."""
        if FIRST in self._lanes:
            return FIRST
        for lane in self._lanes:
            if shares[lane] > 0:
                return lane
        return None

    def _drop_first(self, lane: str) -> None:
        proposal = self._lanes[lane].popleft()
        self._bytes[lane] -= proposal.size
        if self._lanes[lane]:
            self._lanes.move_to_end(lane)
        else:
            del self._lanes[lane], self._bytes[lane]


def entry_of(taken: Sequence[Proposal], epoch: int, stamp_ms: int, wall_ms: int, version: int) -> tuple[bytes, Batch]:
    """What a leader closes with these: as the log has it, and as it is applied. version: the one in force."""
    commands = tuple([command for proposal in taken for command in proposal.commands])
    if version >= PACKED:
        packed = [each for proposal in taken for each in proposal.encoded]
        data = codec.encode_packed(epoch, stamp_ms, packed, wall_ms)
    else:
        data = codec.encode_batch(epoch, stamp_ms, list(map(codec.encode_command, commands)), wall_ms)
    return data, Batch(epoch=epoch, stamp_ms=stamp_ms, commands=commands, wall_ms=wall_ms)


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
