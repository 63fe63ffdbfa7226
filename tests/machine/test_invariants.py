"""Tests that the invariants notice a damaged state. The simulator, restarts and restores all rely on them."""

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import tables as t
from lockd.machine.state import State
from tests.machine.driver import EXCLUSIVE, Machine, call, exclusive, request, shared, shared_tree, slots, tree, whole


def restore(machine, **extra):
    """Restores the machine's rows together with further ones, which are given by table."""
    added = [t.Change(table, None, row) for table, rows in extra.items() for row in rows]
    return State.restored(iter(whole(machine.state) + added))


@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        (shared("a"), exclusive("a"), "'a' is held exclusively and by another hold"),
        (tree("a/"), shared_tree("a/"), "'a/' is held exclusively and by another hold"),
        (tree("a/"), shared("a/b"), "'a/b' is held beneath the tree lock 'a/'"),
        (shared_tree("a/"), exclusive("a/b/c"), "'a/b/c' is held beneath the tree lock 'a/'"),
        (tree("a/"), tree("a/b/"), "'a/b/' is held beneath the tree lock 'a/'"),
        (tree("a/"), slots("a/b", of=2), "'a/b' is held beneath the tree lock 'a/'"),
        (slots("a", of=2), slots("a", of=2), "a slot of 'a' is held twice"),
        (slots("a", of=2), shared("a"), "'a' is held in different modes"),
        (slots("a", of=2), exclusive("a"), "'a' is held exclusively and by another hold"),
    ],
)
def test_restoring_a_state_with_conflicting_lock_holders_fails_whichever_comes_first(first, second, message):
    for earlier, later in (first, second), (second, first):
        ours, theirs = Machine(), Machine()
        ours.hold(earlier)
        ours.state.set_scalars(last_token=2)
        token = theirs.hold(later)
        with pytest.raises(ValueError, match=message):
            restore(ours, holds=[replace(theirs.state.holds[token], token=2)])


CREDENTIAL = t.Credential(id=1, name="ci", role=c.Role.LOCK, prefixes=(), sha256=b"", created_ms=0, created_by="")


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ({"delays": [t.Delay("a", EXCLUSIVE, 9)]}, "'a' is held exclusively and by another hold"),
        ({"delays": [t.Delay("gpu", c.Mode.SLOTS, 9, (0,))]}, "a slot of 'gpu' is held twice"),
        ({"credentials": [CREDENTIAL]}, "a credential has an id that was never issued"),
        ({"members": [t.Member(1, 1, t.VOTER), t.Member(2, 1, t.LEARNER)]}, "a member with two storage IDs"),
        ({"runs": [t.Run(name="a", key="k", attempts=1, token=1)]}, "the run records that are held differ"),
        ({"runs": [t.Run(name="a", key="k")]}, "a run record is reserved for a waiter that is gone"),
    ],
)
def test_restoring_lock_state_from_inconsistent_stored_records_fails(extra, message):
    m = Machine()
    m.hold("a", slots("gpu", of=2))
    with pytest.raises(ValueError, match=message):
        restore(m, **extra)


@pytest.mark.parametrize(("key", "message"), [("held", "that are held differ"), ("awaited", "but no run record")])
def test_restoring_state_fails_if_a_running_or_waiting_run_once_job_has_no_record(key, message):
    m = Machine()
    m.hold("a", once=c.Once("held", 1_000))
    m.wait("a", once=c.Once("awaited", 1_000))
    with pytest.raises(ValueError, match=message):
        State.restored(row for row in whole(m.state) if row.key != ("a", key))


def test_invariant_check_reports_a_deleted_lock_holder_that_is_still_indexed():
    m = Machine()
    m.hold(slots("gpu", of=2))
    del m.state.holds[m.hold("a", slots("gpu", of=2))]
    expected = {"the name index differs from the locks", "the slot index of 'gpu' differs from its holds"}
    assert expected <= set(m.state.invariants())


def test_invariant_check_detects_a_wait_queue_that_is_out_of_order():
    m = Machine()
    m.hold("a")
    first = m.wait("a").request.key
    m.wait("a")
    queue = m.state.lock("a").queue
    queue[first] = queue.pop(first)
    assert list(m.state.invariants()) == ["the queue of 'a' is out of order"]


def test_invariant_check_detects_a_lock_counted_twice_toward_a_quota():
    m = Machine()
    m.run(c.SetQuota(call=call(), request=request(), prefix="a", bounds=(c.QuotaLimit(c.QuotaResource.HOLDS, 5),)))
    m.state.quota_counters.add_hold(m.state.holds[m.hold("a")])
    assert list(m.state.invariants()) == ["the quota counters differ from the locks"]
