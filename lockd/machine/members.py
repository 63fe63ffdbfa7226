"""Applies membership changes to the replicated table of members, one voter at a time.

A member is a node ID together with a storage ID (the field `disk`), which identifies the node's data directory. A
change takes effect when its entry is applied, so every configuration in use is a committed one. The leader appends
nothing after a change until it has applied it, so two changes never overlap. Until the first change creates the
table, the nodes that founded the cluster are the voters.
"""

from collections.abc import Mapping

from msgspec import Struct

from lockd.machine.commands import ChangeMember
from lockd.machine.outcomes import MemberChanged, Outcome
from lockd.machine.state import State
from lockd.machine.tables import LEARNER, REMOVED, VOTER, Member
from lockd.machine.transaction import Transaction

RANDOM_STORAGE_ID_MIN = 1 << 62
"""Storage IDs from this value up are random, and count only if the table of members lists them. Lower ones were in use
before the table existed.
"""


def placeholder_for(node: int) -> int:
    """Returns the storage ID that the table lists for a voter whose real one was unknown at the first change.

    No store has this ID. Real ones are node IDs, or have bit 61 or 62 set.
    """
    return 1 << 60 | node


def validate(command: ChangeMember) -> str:
    """Returns the reason why a proposed ChangeMember must not enter the log, or an empty string if it is valid."""
    if command.part not in (LEARNER, REMOVED):
        return f"part: is {command.part}; it must be {LEARNER} (add a node) or {REMOVED} (remove it)"
    if command.disk or command.after or command.founders or command.refused or command.is_passing:
        return "only part and node may be set"
    return ""


def change(txn: Transaction, command: ChangeMember) -> Outcome:
    state = txn.state
    if not command.refused and command.after == state.scalars.member_changes and _is_legal_step(state, command):
        if not state.members:
            for founder in command.founders:
                state.put_member(Member(founder.disk, founder.node, VOTER))
        for other in list(state.members.values()):
            if other.node == command.node and other.disk != command.disk and other.part != REMOVED:
                state.put_member(Member(other.disk, other.node, REMOVED))
        state.put_member(Member(command.disk, command.node, command.part))
        state.set_scalars(member_changes=command.after + 1)
    return MemberChanged(command.refused, command.is_passing)


def _is_legal_step(state: State, command: ChangeMember) -> bool:
    """Returns whether the change is a legal next step: a new member starts as a learner, and a role only advances."""
    if not state.members:
        return bool(command.founders)
    known = state.members.get(command.disk)
    return command.part == LEARNER if known is None else known.node == command.node and known.part < command.part


class Configuration(Struct, frozen=True):
    """Describes the cluster's voters and learners according to one node's applied state."""

    voters: Mapping[int, int]
    """The storage ID of each voter, by node ID."""
    learners: Mapping[int, int] = {}
    removed: frozenset[int] = frozenset()
    """The storage IDs of the members that were removed."""
    is_replicated: bool = False
    """True if the members come from the replicated table, and False if they are still the founders."""

    @classmethod
    def of(cls, state: State, founders: frozenset[int]) -> Configuration:
        """Reads the configuration from the state. If the state has no table of members yet, `founders`
        are the voters.
        """
        if not state.members:
            return cls({node: node for node in sorted(founders)})
        rows = sorted(state.members.values(), key=lambda member: member.node)
        return cls(
            {row.node: row.disk for row in rows if row.part == VOTER},
            {row.node: row.disk for row in rows if row.part == LEARNER},
            frozenset(row.disk for row in rows if row.part == REMOVED),
            is_replicated=True,
        )

    def storage_id_of(self, node: int) -> int:
        """Returns the storage ID of a voter or learner, or 0 if the node is not a member."""
        return self.voters.get(node) or self.learners.get(node, 0)

    def is_removed(self, node: int, storage_id: int) -> bool:
        """Returns whether a store was removed, under its own ID or under its node's placeholder."""
        if storage_id in self.removed:
            return True
        is_unlisted_founder = storage_id < RANDOM_STORAGE_ID_MIN and storage_id != self.storage_id_of(node)
        return is_unlisted_founder and placeholder_for(node) in self.removed

    def is_behind_placeholder(self, node: int, storage_id: int) -> bool:
        """Returns whether a store from before the table belongs to a voter that is listed with a placeholder."""
        return storage_id < RANDOM_STORAGE_ID_MIN and self.voters.get(node) == placeholder_for(node)
