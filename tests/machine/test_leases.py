"""Tests leases that belong to one hold. Such a lease ends, with its hold, once the clock has passed its deadline."""

import pytest

from lockd.machine.constants import LEASES_PER_ENTRY
from lockd.machine.outcomes import Granted, HeldByOther, NotHeld, Refusal, Released, Renewed
from tests.machine.driver import FOREVER, Machine, ended, lock, outcomes, renew, unlock, whole
from tests.machine.expiry import more_is_due


def test_a_lease_ends_when_the_clock_is_past_its_deadline_and_not_at_it(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    assert ended(machine.entry(at=1_000)) == []
    assert list(machine.names()) == ["jobs"]
    assert ended(machine.entry(at=1_001)) == [token]
    assert list(machine.names()) == []
    assert machine.state.leases == {}


def test_lease_is_still_held_at_its_deadline_with_zero_remaining(machine):
    machine.hold("jobs", ttl_ms=1_000)
    outcome = machine.run(lock("jobs"), at=1_000)
    assert isinstance(outcome, HeldByOther)
    assert [holder.lease_remaining_ms for holder in outcome.conflict.holders] == [0]


def test_overdue_lease_expires_before_the_commands_of_the_same_log_entry_run(machine):
    old = machine.hold("jobs", ttl_ms=1_000)
    applied = machine.entry(renew(old, 1_000), lock("jobs"), at=1_001)
    assert outcomes(applied) == [NotHeld(), Granted(old + 1, 0)]
    assert ended(applied) == [old]


def test_lease_ttl_starts_when_the_lock_is_granted(machine):
    token = machine.hold("jobs")
    machine.wait("jobs", ttl_ms=1_000)
    machine.run(unlock(token), at=700)
    assert ended(machine.entry(at=1_700)) == []
    assert ended(machine.entry(at=1_701)) == [token + 1]


def test_log_entry_with_an_older_timestamp_does_not_move_the_cluster_clock_back(machine):
    machine.entry(at=500)
    machine.run(lock("jobs", ttl_ms=1_000), at=200)
    assert machine.clock_ms == 500
    assert machine.state.next_deadline_ms() == 1_500


def test_leases_end_in_the_order_of_their_deadlines_then_of_their_ids(machine):
    late, b, a, early = (
        machine.hold(name, ttl_ms=ttl_ms) for name, ttl_ms in zip("dcba", (30, 20, 20, 10), strict=True)
    )
    assert ended(machine.entry(at=31)) == [early, b, a, late]


def test_releasing_a_hold_deletes_its_lease(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    assert machine.run(unlock(token)) == Released(token)
    assert machine.state.leases == {}
    assert ended(machine.entry(at=5_000)) == []


# -- renewing


def test_renewal_restarts_the_ttl_from_the_time_of_its_entry(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    assert machine.run(renew(token, 1_000), at=600) == Renewed(1_000)
    assert ended(machine.entry(at=1_600)) == []
    assert ended(machine.entry(at=1_601)) == [token]


def test_a_renewal_never_shortens_a_lease(machine):
    token = machine.hold("jobs", ttl_ms=10_000)
    before = whole(machine.state)
    assert machine.run(renew(token, 2_000)) == Renewed(10_000)
    assert whole(machine.state) == before
    assert ended(machine.entry(at=10_000)) == []


def test_a_renewal_may_change_the_ttl(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    machine.run(renew(token, 7_000), at=10)
    assert [(holder.ttl_ms, holder.lease_remaining_ms) for holder in machine.holders("jobs")] == [(7_000, 7_000)]


def test_lease_renewal_stores_the_new_ttl_even_if_the_deadline_does_not_change(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    machine.run(renew(token, 400), at=600)
    assert [(lease.deadline_ms, lease.ttl_ms) for lease in machine.state.leases.values()] == [(1_000, 400)]


def test_renewing_a_lock_held_without_a_lease_is_refused(machine):
    token = machine.hold("jobs")
    assert machine.run(renew(token, 1_000)) is Refusal.NO_LEASE
    assert ended(machine.entry(at=10**9)) == []


def test_a_hold_in_a_session_has_no_lease_of_its_own_to_renew(machine):
    token = machine.hold("jobs", session=machine.session(1_000))
    assert machine.run(renew(token, 9_000)) is Refusal.IN_SESSION
    assert ended(machine.entry(at=1_001)) == [token]


def test_expired_lease_cannot_be_renewed(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=1_001)
    assert machine.run(renew(token, 1_000)) == NotHeld()


def test_lease_renewed_twice_in_one_log_entry_expires_only_once(machine):
    """The simulator found that the second renewal queued the deadline again, which later raised a KeyError."""
    token = machine.hold("jobs", ttl_ms=1_000)
    assert ended(machine.entry(renew(token, 1_000), renew(token, 1_000), at=500)) == []
    assert ended(machine.entry(at=1_501)) == [token]
    assert ended(machine.entry(at=1_502)) == []


def test_lease_granted_and_renewed_in_the_same_log_entry_expires_only_once(machine):
    machine.entry(lock("jobs", ttl_ms=1_000), renew(1, 1_000), renew(1, 1_000))
    assert ended(machine.entry(at=1_001)) == [1]


def test_deadline_of_a_released_hold_does_not_expire_the_next_hold(machine):
    first = machine.hold("jobs", ttl_ms=1_000)
    machine.run(unlock(first), lock("jobs", ttl_ms=5_000))
    assert ended(machine.entry(at=4_000)) == []


def test_renewals_do_not_accumulate_old_deadlines(machine):
    token = machine.hold("jobs", ttl_ms=100_000)
    for at in range(1, 500):
        machine.run(renew(token, 100_000), at=at)
        assert len(machine.state.lease_deadlines) == 1
    assert machine.state.next_deadline_ms() == 499 + 100_000
    assert len(list(machine.state.lease_deadlines._sorted)) == 1


# -- the next deadline


def test_next_deadline_is_that_of_the_earliest_live_lease(machine):
    nothing = machine.state.next_deadline_ms()
    assert nothing == FOREVER  # the leases of this test's nodes
    short, long = machine.hold("short", ttl_ms=1_000), machine.hold("long", ttl_ms=3_000)
    machine.hold("until released")
    assert machine.state.next_deadline_ms() == 1_000
    machine.run(renew(short, 5_000))
    assert machine.state.next_deadline_ms() == 3_000
    machine.run(unlock(long))
    assert machine.state.next_deadline_ms() == 5_000
    machine.run(unlock(short))
    assert machine.state.next_deadline_ms() == nothing


def test_querying_the_next_lease_expiry_time_does_not_change_the_lock_state(machine):
    token = machine.hold("jobs", ttl_ms=1_000)
    machine.run(renew(token, 2_000))
    assert [machine.state.next_deadline_ms() for _ in range(3)] == [2_000] * 3
    assert machine.state.take_changes() == []


# -- the per-entry limits


@pytest.mark.slow
def test_overdue_leases_expire_in_batches_of_1000_per_log_entry_before_version_9():
    """The test uses 2,500 leases whose deadlines rise from 1,000."""
    machine = Machine(version=8)
    machine.entry(*(lock(f"{index:04}", ttl_ms=1_000 + index) for index in range(2_500)))
    tokens = []
    for expected, more in ((LEASES_PER_ENTRY, True), (LEASES_PER_ENTRY, True), (500, False), (0, False)):
        applied = machine.entry(at=4_000)
        assert len(ended(applied)) == expected
        assert more_is_due(machine.state) is more
        tokens += ended(applied)
    assert LEASES_PER_ENTRY == 1_000
    assert tokens == list(range(1, 2_501))


@pytest.fixture
def crowded(monkeypatch):
    """Holds locks 0 to 4 with deadlines in that order, and lets one entry expire at most two leases."""
    monkeypatch.setattr("lockd.machine.expiry.LEASES_PER_ENTRY", 2)
    machine = Machine(version=8)
    machine.entry(*(lock(f"{index}", ttl_ms=1_000 + index) for index in range(5)))
    return machine


def test_overdue_lease_whose_expiry_is_deferred_can_be_renewed_before_version_9(crowded):
    """A lease is fully valid until it begins to end: others cannot get the lock, and the holder can renew it."""
    refused, granted, renewed = outcomes(crowded.entry(lock("3"), lock("0"), renew(4, 5_000), at=4_000))
    assert isinstance(refused, HeldByOther)
    assert [holder.lease_remaining_ms for holder in refused.conflict.holders] == [0]
    assert granted == Granted(6, 0)
    assert renewed == Renewed(5_000)
    assert ended(crowded.entry()) == [3, 5]
    assert list(crowded.names()) == ["0", "3"]


def test_expiry_of_multi_lock_holds_frees_a_limited_number_of_locks_per_log_entry(machine, monkeypatch):
    """A hold on several locks ends at once. If it exceeds the budget, it and all later ones wait for the next entry."""
    monkeypatch.setattr("lockd.machine.transaction.NAMES_PER_ENTRY", 4)
    tokens = [machine.hold(*names, ttl_ms=100 + at) for at, names in enumerate(("ab", "cde", "f"))]
    assert ended(machine.entry(at=1_000)) == tokens[:1]
    assert ended(machine.entry()) == tokens[1:]


def test_lease_is_not_yet_due_to_expire_exactly_at_its_deadline(machine):
    machine.hold("jobs", ttl_ms=1_000)
    machine.entry(at=1_000)
    assert not more_is_due(machine.state)


def test_lock_without_a_ttl_never_becomes_due_for_expiry(machine):
    machine.hold("jobs")
    machine.entry(at=10**9)
    assert not more_is_due(machine.state)
