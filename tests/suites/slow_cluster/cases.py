"""Lists the ways in which the suite slows a cluster down, and judges what its users got meanwhile."""

import statistics
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

RESUMES_WITHIN_S = 30.0
"""After a slow cluster's leader is killed, a new command must have run within this time."""


class Slow(Enum):
    DISKS = auto()
    """Each sync of every node is delayed."""
    FOLLOWERS = auto()
    """Each sync is delayed, except on the node that leads at first."""
    LINKS = auto()
    """Each round trip between two nodes is delayed. Clients reach the nodes without delay."""
    STALL = auto()
    """All disks hang together, once."""


class Case(NamedTuple):
    slow: Slow
    seconds: float
    nodes: int = 3
    kills_leader: bool = False
    holders: int = 0
    """The number of further clients that only renew a lock."""
    queuers: int = 0
    """The number of further users whose commands all need the same lock."""

    @property
    def name(self) -> str:
        additions = {
            f"{self.nodes}-node": self.nodes != 3,
            "kill": self.kills_leader,
            "holders": self.holders,
            "queue": self.queuers,
        }
        words = [word for word, applies in additions.items() if applies]
        return "+".join([f"{self.slow.name.lower()}:{self.seconds:g}", *words])


CASES = {
    case.name: case
    for case in (
        Case(Slow.DISKS, 1),
        Case(Slow.DISKS, 2),
        Case(Slow.DISKS, 3),
        Case(Slow.FOLLOWERS, 1),
        Case(Slow.FOLLOWERS, 2),
        Case(Slow.LINKS, 1),
        Case(Slow.LINKS, 2),
        Case(Slow.STALL, 5),
        Case(Slow.DISKS, 1, kills_leader=True),
        Case(Slow.LINKS, 1, kills_leader=True),
        Case(Slow.DISKS, 1, nodes=1),
        Case(Slow.DISKS, 1, nodes=5),
        Case(Slow.LINKS, 1, nodes=5),
        Case(Slow.DISKS, 1, queuers=3),
        Case(Slow.LINKS, 1, queuers=3),
        Case(Slow.DISKS, 1, holders=1000),
        Case(Slow.LINKS, 1, holders=1000),
    )
}


@dataclass
class Commands:
    """The seconds of each command that succeeded, and the error of each that failed."""

    seconds: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @property
    def median_s(self) -> float | None:
        return statistics.median(self.seconds) if self.seconds else None


@dataclass
class Result:
    """What the users of one service got in one case."""

    commands: Commands = field(default_factory=Commands)
    queued: Commands = field(default_factory=Commands)
    overlaps: int = 0
    """The number of queued commands that began while another was running."""
    resumed_s: float | None = None
    """The time from killing the leader until a command that began afterwards had succeeded."""
    new_terms: int = 0
    job_error: str = ""
    """Says how the job lost its lock. It is empty if the job kept it."""
    lost_holders: int = 0
    has_recovered: bool = True


def problems(case: Case, result: Result) -> Iterator[str]:
    """Yields each way in which a result fails its case. The death of a slow leader may fail calls and holders."""
    if result.overlaps:
        yield f"{result.overlaps} queued commands overlapped with another"
    if not result.has_recovered:
        yield "a command failed after the recovery"
    if case.kills_leader:
        if result.resumed_s is None or result.resumed_s > RESUMES_WITHIN_S:
            yield f"no command ran within {RESUMES_WITHIN_S:g} s after the leader was killed"
    else:
        yield from (f"a command failed: {error}" for error in result.commands.errors + result.queued.errors)
        if result.job_error:
            yield f"the job lost its lock: {result.job_error}"
        if result.lost_holders:
            yield f"{result.lost_holders} idle holders lost their locks"


def count_overlaps(journal: str) -> int:
    """Counts the commands that began before another had ended, given their lines `begin ID` and `end ID`.

    A command without an end was killed at an unknown time, so it proves no overlap.
    """
    lines = [line.split() for line in journal.splitlines()]
    ended = {id for word, id in lines if word == "end"}
    running, overlaps = set[str](), 0
    for word, id in lines:
        if word == "end":
            running.remove(id)
        else:
            overlaps += bool(running)
            running |= {id} & ended
    return overlaps
