"""Tests the table of members: each change affects one voter, and a removed storage ID never returns."""

import pytest

from lockd.machine.commands import ChangeMember, Founder
from lockd.machine.members import RANDOM_STORAGE_ID_MIN, Configuration
from lockd.machine.outcomes import MemberChanged
from lockd.machine.tables import LEARNER, REMOVED, VOTER
from tests.machine.driver import call, whole

FOUNDERS = (Founder(1, 1), Founder(2, 2), Founder(3, 3))
NEW, OTHER = RANDOM_STORAGE_ID_MIN + 4, RANDOM_STORAGE_ID_MIN + 5


def changed(machine, part, node, disk, *, after, founders=()) -> Configuration:
    asked = ChangeMember(call=call(), part=part, node=node, disk=disk, after=after, founders=founders)
    assert machine.run(asked) == MemberChanged()
    return Configuration.of(machine.state, frozenset({9}))


@pytest.fixture
def listed(machine):
    """Returns a machine with three voters, and node 4 as a learner."""
    changed(machine, LEARNER, 4, NEW, after=0, founders=FOUNDERS)
    return machine


def test_first_membership_change_creates_the_member_table(machine):
    assert Configuration.of(machine.state, frozenset({1, 2, 3})) == Configuration({1: 1, 2: 2, 3: 3})
    roster = changed(machine, LEARNER, 4, NEW, after=0, founders=FOUNDERS)
    assert roster == Configuration({1: 1, 2: 2, 3: 3}, {4: NEW}, is_replicated=True)


def test_first_membership_change_is_not_recorded_unless_it_lists_the_initial_members(machine):
    assert not changed(machine, LEARNER, 4, NEW, after=0).is_replicated


def test_outdated_membership_change_is_ignored(listed):
    before = whole(listed.state)
    changed(listed, VOTER, 4, NEW, after=0)
    assert whole(listed.state) == before


def test_learner_can_be_promoted_and_then_removed(listed):
    assert changed(listed, VOTER, 4, NEW, after=1).voters == {1: 1, 2: 2, 3: 3, 4: NEW}
    assert changed(listed, REMOVED, 4, NEW, after=2) == Configuration(
        {1: 1, 2: 2, 3: 3}, {}, frozenset({NEW}), is_replicated=True
    )


def test_voter_with_a_new_disk_becomes_a_learner(listed):
    roster = changed(listed, LEARNER, 2, OTHER, after=1)
    assert (roster.voters, roster.learners, roster.removed) == ({1: 1, 3: 3}, {2: OTHER, 4: NEW}, frozenset({2}))


@pytest.mark.parametrize(
    ("part", "node", "disk"),
    [
        (LEARNER, 4, NEW),  # a storage ID that is already known
        (LEARNER, 5, NEW),  # under another node ID
        (VOTER, 5, OTHER),  # it was never a learner
        (REMOVED, 5, OTHER),  # it is not a member
    ],
)
def test_invalid_membership_transition_is_ignored(listed, part, node, disk):
    changed(listed, REMOVED, 4, NEW, after=1)
    before = whole(listed.state)
    changed(listed, part, node, disk, after=2)
    assert whole(listed.state) == before


def test_refused_membership_change_returns_its_reason_and_changes_nothing(listed):
    before = whole(listed.state)
    asked = ChangeMember(call=call(), part=REMOVED, node=4, after=1, refused="busy", is_passing=True)
    assert listed.run(asked) == MemberChanged("busy", is_passing=True)
    assert whole(listed.state) == before
