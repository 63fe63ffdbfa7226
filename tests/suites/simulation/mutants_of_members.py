"""Switches off the rules of membership (lockd/raft/membership/members.py), one at a time."""

import contextlib
from collections.abc import Iterable, Iterator
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import members
from lockd.machine.commands import ChangeMember
from lockd.machine.outcomes import Outcome
from lockd.machine.tables import LEARNER, VOTER
from lockd.machine.transaction import Transaction
from lockd.raft.engine.adapter import Engine
from lockd.raft.errors import Removed
from lockd.raft.journal import _INDICES, _PROGRESS, Journal
from lockd.raft.membership.join import Joiner
from lockd.raft.membership.members import Members
from lockd.raft.pipeline import BARRIER_COMMANDS
from tests.suites.simulation.mutants import Mutants
from tests.suites.simulation.mutants_of_rules import patch_handler

Off = Iterator[None]


@contextlib.contextmanager
def a_new_disk_votes_at_once() -> Off:
    """A voter's new store replaces the old one as a voter in a single entry."""
    change = members.change

    def at_once(turn: Transaction, ask: ChangeMember) -> Outcome:
        state = turn.state
        voted = any(row.node == ask.node and row.part == VOTER for row in state.members.values())
        outcome = change(turn, ask)
        row = state.members.get(ask.disk)
        if voted and row and row.part == LEARNER:
            state.put_member(replace(row, part=VOTER))
        return outcome

    with patch_handler(ChangeMember, at_once):
        yield


@contextlib.contextmanager
def storage_ids_are_ignored() -> Off:
    """Votes and acknowledgements count by node ID, whichever store they come from."""

    def by_number(_self: Members, node: int, _disk: int, among: Iterable[int]) -> bool:
        return node in among

    with patch.object(Members, "_is_among", by_number):
        yield


@contextlib.contextmanager
def a_new_disk_inherits_acknowledgements() -> Off:
    """The acknowledgements of a replaced store count for its replacement."""
    set_members = Engine.set_members

    def kept(
        self: Engine, voters: Iterable[int], learners: Iterable[int], _renewed: Iterable[int], *, is_voter: bool
    ) -> None:
        set_members(self, voters, learners, (), is_voter=is_voter)

    with patch.object(Engine, "set_members", kept):
        yield


@contextlib.contextmanager
def a_lagging_node_campaigns() -> Off:
    """A node campaigns before it has applied all entries that it knows to be committed."""
    with patch.object(Engine, "_must_apply_first", lambda _: False):
        yield


@contextlib.contextmanager
def the_commit_index_is_forgotten() -> Off:
    """The commit index is not stored with the entries, so a lagging node campaigns after a restart."""

    def forgetful(self: Journal, *, is_stored: bool) -> None:
        if is_stored:
            self.state_index = self.applied
        self._batch.put(_PROGRESS, _INDICES.pack(self.state_index, self.state_index))

    with patch.object(Journal, "note_state", forgetful):
        yield


@contextlib.contextmanager
def a_removed_node_stops_at_once() -> Off:
    """A node stops as soon as it applies its own removal, although the others may still need its vote."""
    check = Members.check

    def at_once(self: Members) -> None:
        if self.is_removed:
            raise Removed("gone")
        check(self)

    with patch.object(Members, "check", at_once):
        yield


@contextlib.contextmanager
def a_removed_leader_leads_on() -> Off:
    """A removed leader does not step down, and keeps counting itself towards the quorum."""
    with patch.object(Engine, "step_down", lambda _: None):
        yield


@contextlib.contextmanager
def unresponsive_voters_are_ignored() -> Off:
    """A membership change is made even if the resulting voters are unresponsive."""
    with patch.object(Members, "is_responsive", lambda *_: True):
        yield


@contextlib.contextmanager
def an_empty_node_rejoins_by_node_id() -> Off:
    """An empty node rejoins by its node ID after a barrier, even if the log lists the members."""
    with patch.object(Joiner, "awaits_admission", False):
        yield


@contextlib.contextmanager
def a_learner_votes_at_once() -> Off:
    """A learner is promoted before it has caught up."""
    with patch.object(Engine, "match_index", lambda self, _: self.journal.last):
        yield


@contextlib.contextmanager
def a_removed_nodes_commit_index_is_ignored() -> Off:
    """A removed node's commit index is ignored, although its log may be too long for it to grant a needed vote."""
    with patch.object(Engine, "observe_commit", lambda *_: None):
        yield


@contextlib.contextmanager
def acknowledgements_of_a_lost_store_count() -> Off:
    """A lost store's acknowledgements still count after another store appears under the same node ID."""
    with patch.object(Engine, "reset_match_index", lambda *_: None):
        yield


@contextlib.contextmanager
def a_candidate_keeps_its_votes() -> Off:
    """A candidate keeps its votes when it applies a change of the voters."""
    step_down = Engine.step_down
    with patch.object(Engine, "step_down", lambda self: self.is_leader and step_down(self)):
        yield


@contextlib.contextmanager
def entries_follow_a_change_in_flight() -> Off:
    """A leader appends entries behind a membership change that it has not applied, so the old voters commit them."""
    with patch("lockd.raft.pipeline.BARRIER_COMMANDS", BARRIER_COMMANDS - {ChangeMember}):
        yield


MUTANTS: Mutants = {
    "no-membership-barrier": (entries_follow_a_change_in_flight, 3),
    "new-store-votes": (a_new_disk_votes_at_once, 3),
    "storage-id-ignored": (storage_ids_are_ignored, 3),
    "lagging-node-campaigns": (a_lagging_node_campaigns, 5),
    "commit-index-not-stored": (the_commit_index_is_forgotten, 5),
    "removed-node-stops-early": (a_removed_node_stops_at_once, 1),
    "removed-leader-stays": (a_removed_leader_leads_on, 3),
    "candidate-keeps-votes": (a_candidate_keeps_its_votes, 3),
    "quorum-not-checked": (unresponsive_voters_are_ignored, 3),
    "rejoin-by-node-id": (an_empty_node_rejoins_by_node_id, 3),
    "early-promotion": (a_learner_votes_at_once, 3),
    "lost-store-acks-count": (acknowledgements_of_a_lost_store_count, 3),
    "removed-commit-ignored": (a_removed_nodes_commit_index_is_ignored, 1),
}

HARMLESS: Mutants = {"acks-inherited": (a_new_disk_inherits_acknowledgements, 3)}
"""Inheriting acknowledgements is harmless, because a membership change is a barrier. The old store cannot have
acknowledged anything after the entry that adds the new one. Run it with --mutant.
"""
