"""Groups a caller's commands into proposals, and estimates how much work each command is."""

from collections.abc import Sequence

from msgspec import Struct

from lockd.machine import commands as c
from lockd.machine.commands import Acquire, Barrier, Command, OpenNode, Release, Withdraw
from lockd.machine.constants import NAMES_PER_PAGE, QUOTAS_MAX, SET_MAX
from lockd.raft.codec import pack

FIRST, NODES = "\0first", "\0nodes"
"""Lanes of what nodes ask for themselves: what others rest on, and the rest."""

_OF_NODES: dict[type, str] = {OpenNode: FIRST, Withdraw: NODES, Barrier: NODES}

_KEEPING = (c.KeepAlive, c.Renew)

_APART = frozenset((*_OF_NODES, *_KEEPING))

ROWS_A_WEIGHT = 10
"""Rows that are read and sent."""

WEIGHT_MAX, BYTES_MAX = 16, 64 * 1024
"""Of commands that stay together: a heavier one, or a longer one, goes alone. While there are other callers, one may
give as much to an entry, and no more.
"""


class Proposal(Struct):
    """What one caller asked for at a time. It stays together on its way into the log."""

    credential: str = ""
    """By which its caller is known; empty where nobody is asked, and for the node's own."""
    lane: str = ""
    """With whom it takes turns: a caller's commands with those of other callers."""
    keeps: bool = False
    """These commands keep what their caller has, and go before what else that one asks for."""
    commands: list[Command] = []
    encoded: list[bytes] = []
    """Each of them, packed."""
    weight: int = 0
    size: int = 0
    """Bytes."""


def together(commands: Sequence[Command], credential: str = "", lane: str = "") -> list[Proposal]:
    """What one caller asked for at a time, packed, in pieces that stay together."""
    encoded, weights = list(map(pack, commands)), list(map(weight, commands))
    if sum(weights) == len(weights) and _APART.isdisjoint(map(type, commands)) and sum(map(len, encoded)) <= BYTES_MAX:
        found = []
        for first in range(0, len(commands), WEIGHT_MAX):  # the same pieces as below, without a look at each command
            part, packed = list(commands[first : first + WEIGHT_MAX]), encoded[first : first + WEIGHT_MAX]
            found.append(Proposal(credential, lane, False, part, packed, len(part), sum(map(len, packed))))
        return found
    found = []
    latest: dict[tuple[str, bool], Proposal] = {}
    for command, data, weighs in zip(commands, encoded, weights, strict=True):
        place = _OF_NODES.get(type(command), lane), type(command) in _KEEPING
        proposal = latest.get(place)
        if proposal is None or proposal.weight + weighs > WEIGHT_MAX or proposal.size + len(data) > BYTES_MAX:
            proposal = latest[place] = Proposal(credential, *place)
            found.append(proposal)
        proposal.commands.append(command)
        proposal.encoded.append(data)
        proposal.weight += weighs
        proposal.size += len(data)
    return found


def weight(command: Command) -> int:
    """About how many times the work of a lock of one name it is, to apply it and to answer it."""
    if type(command) is Acquire:
        return len(command.wants)
    if type(command) is Release:
        return 1
    match command:
        case c.ListHolds(token=token) if token:
            return 1 + SET_MAX // ROWS_A_WEIGHT
        case c.ListRegistered(name=name, id=id) if name or id:
            return 1
        case c.ListHolds(limit=limit):
            is_filtered = bool(command.owner) or command.mode is not None
            return 1 + max(limit, NAMES_PER_PAGE if is_filtered else 0) // ROWS_A_WEIGHT
        case c.Get(limit=limit) | c.ListRegistered(limit=limit) | c.ListCredentials(limit=limit):
            return 1 + limit // ROWS_A_WEIGHT
        case c.ListQuotas():
            return 1 + QUOTAS_MAX // ROWS_A_WEIGHT
    return 1
