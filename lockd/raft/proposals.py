"""Groups a caller's commands into proposals, and estimates how much work each command is."""

from collections.abc import Sequence

from msgspec import Struct

from lockd.machine import commands as c
from lockd.machine.commands import Barrier, Command, OpenNode, Withdraw
from lockd.machine.constants import NAMES_PER_PAGE, NAMES_PER_REQUEST_MAX, QUOTAS_MAX, RUNS_PER_ENTRY
from lockd.raft.codec import pack

PRIORITY_QUEUE, NODE_QUEUE = "\0first", "\0nodes"
"""The queue keys for a node's own commands: those that other commands depend on, and the rest."""

RENEWAL_QUEUE = "\0renewals"
"""The queue key for the renewals of all callers."""

_SHARED_QUEUES: dict[type, str] = {
    OpenNode: PRIORITY_QUEUE,
    Withdraw: NODE_QUEUE,
    Barrier: NODE_QUEUE,
    c.KeepAlive: RENEWAL_QUEUE,
    c.Renew: RENEWAL_QUEUE,
}

ROWS_PER_WEIGHT = 10
"""Reading and sending this many rows counts as one unit of weight."""

WEIGHT_MAX, BYTES_MAX = 16, 64 * 1024
"""The maximum weight and size of a proposal. A single command that exceeds them forms a proposal of its own."""


class Proposal(Struct):
    """A proposal is a group of commands that one caller sent together. They enter the log in the same entry."""

    credential: str = ""
    """The caller's credential. It is empty without authentication, and for a node's own commands."""
    queue_key: str = ""
    """The key of the queue in which the proposal waits. Each caller has its own queue, except for renewals."""
    commands: list[Command] = []
    encoded: list[bytes] = []
    """The commands in the packed form that the log stores."""
    weight: int = 0
    size: int = 0
    """The total length of the encoded commands, in bytes."""


def split_into_proposals(commands: Sequence[Command], credential: str = "", queue_key: str = "") -> list[Proposal]:
    """Packs the commands that one caller sent together, and splits them into proposals of limited weight and size."""
    proposals = []
    latest: dict[str, Proposal] = {}
    for command in commands:
        data, cost = pack(command), weight(command)
        key = _SHARED_QUEUES.get(type(command), queue_key)
        proposal = latest.get(key)
        if proposal is None or proposal.weight + cost > WEIGHT_MAX or proposal.size + len(data) > BYTES_MAX:
            proposal = latest[key] = Proposal(credential, key)
            proposals.append(proposal)
        proposal.commands.append(command)
        proposal.encoded.append(data)
        proposal.weight += cost
        proposal.size += len(data)
    return proposals


def weight(command: Command) -> int:
    """Estimates the cost of applying and answering a command, relative to acquiring a single lock."""
    if type(command) is c.Acquire:
        return len(command.wants)
    if type(command) is c.Release:
        return 1
    match command:
        case c.Convert(wants=wants):
            return len(wants)
        case c.ListHolds(token=token) if token:
            return 1 + NAMES_PER_REQUEST_MAX // ROWS_PER_WEIGHT
        case c.ListRegistered(name=name, id=id) if name or id:
            return 1
        case c.ForgetRun(is_prefix=True):
            return RUNS_PER_ENTRY // 2
        case c.DeclareJobs(jobs=jobs):
            return 1 + len(jobs) // 4
        case c.ListRuns(key=key) if key:
            return 1
        case c.ListHolds(limit=limit):
            is_filtered = bool(command.owner) or command.mode is not None
            return 1 + max(limit, NAMES_PER_PAGE if is_filtered else 0) // ROWS_PER_WEIGHT
        case (
            c.Get(limit=limit)
            | c.ListRegistered(limit=limit)
            | c.ListCredentials(limit=limit)
            | c.ListSizes(limit=limit)
            | c.ListRuns(limit=limit)
            | c.ListPeriodicJobs(limit=limit)
        ):
            return 1 + limit // ROWS_PER_WEIGHT
        case c.ListQuotas():
            return 1 + QUOTAS_MAX // ROWS_PER_WEIGHT
    return 1
