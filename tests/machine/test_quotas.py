"""Tests what quotas count, which requests they refuse, and that usage is always given back.

test_model.py also compares the counters with a recount after random histories.
"""

import pytest

from lockd.machine.commands import ListQuotas, QuotaLimit, QuotaResource, SetQuota
from lockd.machine.constants import QUOTAS_MAX, RECORD_KEEP_MS
from lockd.machine.outcomes import (
    Granted,
    HeldByOther,
    Opened,
    OverQuota,
    Queued,
    Quotas,
    QuotaSet,
    QuotaUsage,
    Refusal,
)
from tests.machine.driver import (
    SHARED,
    again,
    break_lock,
    call,
    cancel,
    close,
    free_key,
    granted,
    lock,
    open_session,
    read_lock,
    renew,
    request,
    unlock,
)

HOLDS, WAITERS, SESSIONS = QuotaResource.HOLDS, QuotaResource.WAITERS, QuotaResource.SESSIONS


def quota(prefix="", identity="", *, req=None, **bounds):
    found = tuple(QuotaLimit(QuotaResource[name.upper()], most) for name, most in bounds.items())
    return SetQuota(call=call(), request=req or request(), prefix=prefix, identity=identity, bounds=found)


def used(machine, counts=HOLDS):
    """Returns the usage of the only quota."""
    (found,) = [bound for bound in listed(machine) if bound.counts is counts]
    return found.used


def listed(machine):
    found = machine.run(ListQuotas(call=call()))
    assert isinstance(found, Quotas)
    return found.bounds


def of(caller):
    return {"req": request(free_key(caller=caller))}


def test_hold_quota_refuses_further_locks_only_under_its_prefix(machine):
    machine.run(quota("ci/", holds=2))
    machine.hold("ci/a")
    token = machine.hold("ci/b")
    assert machine.run(lock("ci/c")) == OverQuota(QuotaUsage("ci/", "", HOLDS, 2, 2))
    assert granted(machine.run(lock("db/c"))), "it counts nobody else"
    assert granted(machine.run(lock("ci"))), "nor what does not begin so"
    machine.run(unlock(token))
    assert granted(machine.run(lock("ci/c")))


def test_blocking_request_over_the_hold_quota_is_refused_immediately(machine):
    machine.run(quota("ci/", holds=0))
    assert isinstance(machine.run(lock("ci/a", wait_ms=-1)), OverQuota)
    assert not machine.state.waiters


def test_each_name_of_a_lock_set_counts_toward_the_quota(machine):
    machine.run(quota("ci/", holds=2))
    assert machine.run(lock("ci/a", "ci/b", "ci/c")) == OverQuota(QuotaUsage("ci/", "", HOLDS, 2, 0))
    assert granted(machine.run(lock("ci/a", "ci/b", "db")))
    assert used(machine) == 2


def test_each_shared_holder_counts_toward_the_quota(machine):
    machine.run(quota("ci/", holds=2))
    assert granted(machine.run(read_lock("ci/a"), read_lock("ci/a")))
    assert isinstance(machine.run(read_lock("ci/a")), OverQuota)


def test_reentrant_hold_counts_once_toward_the_quota(machine):
    machine.run(quota("ci/", holds=1))
    session = machine.session()
    how = {"session": session, "agent": "t1", "reentrant": True}
    token = machine.hold("ci/a", **how)
    assert machine.run(lock("ci/a", **how)) == Granted(token, 10_000, count=2)
    assert used(machine) == 1
    machine.run(unlock(token))
    assert used(machine) == 1
    machine.run(unlock(token))
    assert used(machine) == 0


def test_quotas_of_nested_prefixes_both_apply(machine):
    machine.run(quota("ci/", holds=3), quota("ci/a/", holds=1))
    machine.hold("ci/a/1")
    assert machine.run(lock("ci/a/2")) == OverQuota(QuotaUsage("ci/a/", "", HOLDS, 1, 1))
    machine.hold("ci/b/1")
    machine.hold("ci/b/2")
    assert machine.run(lock("ci/b/3")) == OverQuota(QuotaUsage("ci/", "", HOLDS, 3, 3))


def test_identity_quota_applies_across_lock_names(machine):
    machine.run(quota(identity="bo", holds=1))
    assert granted(machine.run(lock("a", **of("bo"))))
    assert isinstance(machine.run(lock("b", **of("bo"))), OverQuota)
    assert granted(machine.run(lock("b", **of("ann"))))


def test_session_quota_limits_the_open_sessions_of_an_identity(machine):
    machine.run(quota(identity="ann", sessions=1))
    session = machine.session()
    assert machine.run(open_session()) == OverQuota(QuotaUsage("", "ann", SESSIONS, 1, 1))
    assert isinstance(machine.run(open_session(req=request(free_key(caller="bo")))), Opened)
    machine.run(close(session))
    assert isinstance(machine.run(open_session()), Opened)


def test_waiter_quota_limits_the_number_of_waiters(machine):
    machine.run(quota("ci/", waiters=1))
    machine.hold("ci/a")
    first = machine.wait("ci/a")
    assert machine.run(lock("ci/a", wait_ms=-1)) == OverQuota(QuotaUsage("ci/", "", WAITERS, 1, 1))
    assert isinstance(machine.run(lock("ci/a")), HeldByOther), "who does not wait takes no place"
    assert isinstance(machine.run(again(first)), Queued), "another attempt of one that waits takes none either"
    machine.run(cancel(first))
    assert used(machine, WAITERS) == 0


def test_queued_waiters_are_granted_even_beyond_the_hold_quota(machine):
    """The waiter was already accepted, and a quota never blocks a queue."""
    machine.run(quota("ci/", holds=1, waiters=9))
    token = machine.hold("ci/a")
    readers = [machine.wait("ci/a", mode=SHARED) for _ in range(3)]
    machine.run(unlock(token))
    assert all(granted(machine.last_answer(each)) for each in readers)
    assert (used(machine), used(machine, WAITERS)) == (3, 0)
    assert isinstance(machine.run(read_lock("ci/a")), OverQuota)


def test_quota_below_current_usage_keeps_existing_holds(machine):
    tokens = [machine.hold(f"ci/{each}", ttl_ms=5_000) for each in range(3)]
    bound = QuotaUsage("ci/", "", HOLDS, 1, 3)
    assert machine.run(quota("ci/", holds=1)) == QuotaSet(was_there=False, bounds=(bound,))
    machine.run(renew(tokens[0], 9_000))
    assert machine.tokens("ci/0") == [tokens[0]]
    for token in tokens[:2]:
        assert isinstance(machine.run(lock("ci/9")), OverQuota)
        machine.run(unlock(token))
    assert isinstance(machine.run(lock("ci/9")), OverQuota)
    machine.run(unlock(tokens[2]))
    assert granted(machine.run(lock("ci/9")))


ENDS = {
    "released": lambda machine, token: machine.run(unlock(token)),
    "broken": lambda machine, token: machine.run(break_lock(token)),
    "expired": lambda machine, token: machine.entry(at=machine.clock_ms + 5_001),
    "cancelled": lambda machine, token: machine.run(cancel(machine.state.holds[token].key)),
}


@pytest.mark.parametrize("how", ENDS)
def test_ending_a_hold_in_any_way_frees_its_quota_usage(machine, how):
    machine.run(quota("ci/", holds=2))
    token = machine.hold("ci/a", "ci/b", ttl_ms=5_000)
    assert used(machine) == 2
    ENDS[how](machine, token)
    assert used(machine) == 0


@pytest.mark.parametrize("closes", [True, False])
def test_ending_a_session_frees_its_quota_usage(machine, closes):
    machine.run(quota("ci/", holds=9, waiters=9), quota(identity="ann", sessions=9))
    session = machine.session()
    machine.hold("ci/a", session=session)
    machine.hold("ci/b")
    machine.wait("ci/b", session=session)
    if closes:
        machine.run(close(session))
    else:
        machine.entry(at=machine.clock_ms + 10_001)
    assert (used(machine), used(machine, WAITERS), used(machine, SESSIONS)) == (1, 0, 0)


def test_quota_update_keeps_the_limits_that_it_omits(machine):
    machine.run(quota("ci/", holds=5, waiters=7))
    machine.run(quota("ci/", holds=6))
    assert [(bound.counts, bound.most) for bound in listed(machine)] == [(HOLDS, 6), (WAITERS, 7)]


def test_setting_a_quota_without_limits_removes_it(machine):
    machine.run(quota("ci/", holds=0))
    assert machine.run(quota("ci/")) == QuotaSet(was_there=True, bounds=())
    assert machine.run(quota("ci/")) == QuotaSet(was_there=False, bounds=())
    assert (listed(machine), machine.state.quotas) == ((), {})
    assert granted(machine.run(lock("ci/a")))


def test_duplicate_of_an_earlier_quota_change_is_ignored(machine):
    first = quota("ci/", holds=5)
    machine.run(first)
    machine.run(quota("ci/", holds=6))
    assert machine.run(first) == QuotaSet(was_there=False, bounds=(QuotaUsage("ci/", "", HOLDS, 6, 0),))


def test_retry_of_an_over_quota_request_is_refused_after_the_quota_is_removed(machine):
    """Nobody waits for the answer any more, so nobody would release the lock if it were granted."""
    machine.run(quota("ci/", holds=0))
    ask = lock("ci/a")
    refusal = machine.run(ask)
    machine.run(quota("ci/"))
    assert machine.run(again(ask)) == refusal
    machine.entry(at=RECORD_KEEP_MS + 1)
    assert ask.request.key not in machine.state.records


@pytest.mark.slow
def test_number_of_quotas_is_limited(machine):
    machine.entry(*[quota(f"{each}/", holds=1) for each in range(QUOTAS_MAX)])
    assert machine.run(quota("more/", holds=1)) is Refusal.TOO_MANY_QUOTAS
    assert isinstance(machine.run(quota("1/", holds=2)), QuotaSet)


def test_quota_usage_survives_a_restart(machine):
    machine.run(quota("ci/", holds=9, waiters=9))
    machine.hold("ci/a", "ci/b")
    machine.wait("ci/a")
    before = listed(machine)
    machine.restart()
    assert listed(machine) == before
    assert list(machine.state.invariants()) == []


@pytest.mark.parametrize(("whose", "holds", "waiters"), [({"prefix": "ci/"}, 5, 2), ({"identity": "ann"}, 5, 3)])
def test_new_quota_counts_existing_holds_and_waiters(machine, whose, holds, waiters):
    machine.hold("ci/one", "ci/awaited", "db")
    machine.hold("ci/other", **of("bob"))
    readers = [machine.hold("ci/shared", mode=SHARED) for _ in range(3)]
    machine.run(unlock(readers[0]))
    machine.wait("ci/awaited", "ci/free", "db")
    machine.run(break_lock(machine.hold("ci/delayed", ttl_ms=10_000, lock_delay_ms=5_000)))
    machine.run(quota(**whose, holds=10, waiters=10))
    assert (used(machine), used(machine, WAITERS)) == (holds, waiters)
