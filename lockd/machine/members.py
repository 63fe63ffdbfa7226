"""Who is a member: a table of the state, which changes by one voter at a time.

A member is a node's number and a disk. A change counts where its entry is applied, so that every list in use is a
committed one. The leader closes an entry only when the one before it has been applied, so that no two changes meet.
Until there is a table, the numbers in cluster.yml say who votes.
"""

from collections.abc import Mapping

from msgspec import Struct

from lockd.machine.commands import ChangeMember
from lockd.machine.outcomes import MemberChanged
from lockd.machine.state import State
from lockd.machine.tables import GONE, LEARNS, VOTES, Member
from lockd.machine.transaction import Turn

DRAWN = 1 << 62
"""Disks from here on count only where the table names them. Those below were in use before there was a table."""


def validate(ask: ChangeMember) -> str:
    if ask.part not in (LEARNS, GONE):
        return f"part: {ask.part}; {LEARNS} lets a node in, and {GONE} removes it"
    return (
        "the leader fills in the rest" if ask.disk or ask.after or ask.founders or ask.refused or ask.is_passing else ""
    )


def change(turn: Turn, ask: ChangeMember) -> None:
    state = turn.state
    if not ask.refused and ask.after == state.scalars.member_changes and _is_next(state, ask):
        if not state.members:
            for founder in ask.founders:
                state.put_member(Member(founder.disk, founder.node, VOTES))
        for other in list(state.members.values()):
            if other.node == ask.node and other.disk != ask.disk and other.part != GONE:
                state.put_member(Member(other.disk, other.node, GONE))
        state.put_member(Member(ask.disk, ask.node, ask.part))
        state.set_scalars(member_changes=ask.after + 1)
    turn.answer(ask.call, MemberChanged(ask.refused, ask.is_passing))


def _is_next(state: State, ask: ChangeMember) -> bool:
    if not state.members:
        return bool(ask.founders)
    known = state.members.get(ask.disk)
    return ask.part == LEARNS if known is None else known.node == ask.node and known.part < ask.part


class Roster(Struct, frozen=True):
    """The members as one node's applied state has them."""

    voters: Mapping[int, int]
    """Disks by node."""
    learners: Mapping[int, int] = {}
    gone: frozenset[int] = frozenset()
    """Disks."""
    is_listed: bool = False
    """False: there is no table yet."""

    @classmethod
    def of(cls, state: State, founders: frozenset[int]) -> "Roster":
        """founders: who votes while there is no table."""
        if not state.members:
            return cls({node: node for node in sorted(founders)})
        rows = sorted(state.members.values(), key=lambda member: member.node)
        return cls(
            {row.node: row.disk for row in rows if row.part == VOTES},
            {row.node: row.disk for row in rows if row.part == LEARNS},
            frozenset(row.disk for row in rows if row.part == GONE),
            is_listed=True,
        )

    def disk_of(self, node: int) -> int:
        """0: it is no member."""
        return self.voters.get(node) or self.learners.get(node, 0)
