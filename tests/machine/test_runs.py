"""Tests run records and scheduled jobs in the state machine."""

from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import expiry, transaction
from lockd.machine import outcomes as o
from lockd.machine.apply import validation_error
from lockd.machine.constants import JOB_KEEP_MS, RECORD_KEEP_MS
from lockd.raft.leader_term import UNUSED_ENTRY_MS, needs_clock_entry
from tests.machine.driver import (
    Machine,
    again,
    break_lock,
    call,
    cancel,
    granted,
    lock,
    read_lock,
    request,
    take_over,
    unlock,
)

KEEP_MS = 1_000
ONCE = c.Once("k", KEEP_MS)


def succeed(token: int) -> c.Release:
    return replace(unlock(token), succeeded=True)


def forget(key: str = "k") -> c.ForgetRun:
    return c.ForgetRun(call=call(), request=request(), name="a", key=key)


def limit_runs(most: int) -> c.SetQuota:
    return c.SetQuota(call=call(), request=request(), prefix="a", bounds=(c.QuotaLimit(c.QuotaResource.RUNS, most),))


def test_run_once_success_returns_done_only_to_waiters_with_the_same_run_key():
    m = Machine()
    token = m.hold("a", once=ONCE)
    other, plain, same = m.wait("a", once=c.Once("other", KEEP_MS)), m.wait("a"), m.wait("a", once=ONCE)
    m.run(succeed(token))
    assert [type(m.last_answer(each)) for each in (other, plain, same)] == [o.Granted, o.Queued, o.Done]
    assert isinstance(m.run(lock("a", once=ONCE, wait_ms=-1)), o.Done)


@pytest.mark.parametrize("end", ["expired", "broken", "session is ending"])
def test_run_once_job_cannot_record_success_after_losing_its_lock(end):
    m = Machine()
    token = m.hold("a", once=ONCE, session=m.session(100))
    for _ in range(2 * (end == "session is ending")):
        m.wait("a", session=1)
    if end == "broken":
        m.run(break_lock(token))
    with patch.object(transaction, "REMOVALS_PER_ENTRY", 1):
        assert isinstance(m.run(succeed(token), at=0 if end == "broken" else 101), o.NotHeld)
    assert m.state.holds[m.hold("a", once=ONCE)].run_attempt == 2


def test_all_waiters_learn_that_a_run_once_job_succeeded_despite_restarts_and_timeouts():
    m = Machine()
    token = m.hold("a", once=c.Once("k", 1))
    waiters = [m.wait("a", once=ONCE, wait_ms=-1 if number else 25) for number in reversed(range(30))]
    with patch.object(transaction, "STEPS_PER_ENTRY", 4):
        m.run(succeed(token))
        assert len(m.state.waiters) == 25
        while m.state.scalars.has_backlog:
            m.restart()
            assert len(m.entry(at=m.clock_ms + 10).answers) <= 6
    assert {type(m.last_answer(each)) for each in waiters} == {o.Done}


def test_each_waiter_for_a_run_once_job_gives_up_at_its_own_attempt_limit():
    m = Machine()
    token = m.hold("a", once=ONCE)
    waiters = [m.wait("a", once=c.Once("k", KEEP_MS, most)) for most in (2, 2, 0, 1)]
    m.run(unlock(token))
    assert [type(m.last_answer(each)) for each in waiters] == [o.Granted, o.Queued, o.Queued, o.AttemptsExhausted]
    m.run(unlock(token + 1))
    assert [type(m.last_answer(each)) for each in waiters[1:3]] == [o.AttemptsExhausted, o.Granted]


def test_retention_of_a_run_once_result_counts_from_the_end_of_the_last_attempt():
    m = Machine()
    m.run(unlock(m.hold("a", once=ONCE)))
    m.run(succeed(m.hold("a", once=ONCE)), at=5 * KEEP_MS)
    done: Any = m.run(lock("a", once=ONCE), at=6 * KEEP_MS)
    assert (done.run.succeeded, done.run.attempts) == (True, 2)
    m.entry(at=6 * KEEP_MS + 1)
    assert (m.state.runs, m.state.run_bytes) == ({}, 0)


def test_idle_cluster_needs_a_log_entry_to_purge_run_once_results_only_if_there_is_a_backlog():
    m = Machine()
    keep_ms = 2 * RECORD_KEEP_MS
    for name in "abc":
        m.run(succeed(m.hold(name, once=c.Once("k", keep_ms))))
    for node in list(m.state.nodes):
        m.state.drop_node(node)
    m.entry(at=keep_ms)
    assert not needs_clock_entry(m.state, keep_ms + UNUSED_ENTRY_MS - 1, term_began_ms=0)
    with patch.object(expiry, "RUNS_PER_ENTRY", 2):
        m.entry(at=keep_ms + UNUSED_ENTRY_MS)
    assert len(m.state.runs) == 1
    assert needs_clock_entry(m.state, m.clock_ms, term_began_ms=0)


def test_retried_requests_of_a_run_once_job_get_their_original_responses_after_it_has_run_again():
    m = Machine()
    first = lock("a", once=ONCE)
    assert m.run(first) == m.run(again(first))
    commands: list[Any] = [succeed(1), lock("a", once=ONCE), forget()]
    answers = [m.run(command) for command in commands]
    m.run(unlock(m.hold("a", once=ONCE)))
    m.restart()
    assert [m.run(again(command)) for command in commands] == answers
    assert not m.state.runs["a", "k"].succeeded


def test_lock_handover_does_not_count_as_a_new_attempt_of_a_run_once_job():
    m = Machine()
    token = m.hold("a", once=ONCE)
    waiter = m.wait("a", once=c.Once("k", KEEP_MS, max_attempts=1))
    m.run(take_over(token, owner="worker"))
    assert isinstance(m.run(succeed(token)), o.NotHeld)
    assert m.run(forget()) == o.RunForgotten(m.state.runs["a", "k"], forgotten=False)
    released: Any = m.run(succeed(token + 1))
    assert (released.run.attempts, released.run.owner) == (1, "worker")
    assert m.last_answer(waiter) == o.Done(released.run)


def test_waiter_for_a_run_once_job_counts_toward_the_run_quota_until_it_leaves_the_queue():
    m = Machine()
    m.hold("a")
    waiter = m.wait("a", once=ONCE)
    m.run(limit_runs(1))
    assert isinstance(m.run(lock("ab", once=ONCE)), o.OverQuota)
    assert m.run(c.ListRuns(call=call())) == o.RunPage(())
    m.run(cancel(waiter))
    assert granted(m.run(lock("ab", once=ONCE)))


def test_periodic_job_still_counts_toward_the_run_quota_after_its_run_results_expire():
    m = Machine()
    m.run(limit_runs(1))
    m.run(succeed(m.hold("a", once=c.Once("monday", KEEP_MS, period_ms=500))))
    m.entry(at=JOB_KEEP_MS)
    tuesday = c.Once("tuesday", KEEP_MS, period_ms=500)
    assert isinstance(m.run(lock("ab", once=tuesday)), o.OverQuota)
    m.run(unlock(m.hold("a", once=tuesday)))
    job = m.state.jobs["a"]
    assert (job.success and job.success.key, job.last.key, job.overdue_unix_ms) == ("monday", "tuesday", 750)
    m.entry(at=2 * JOB_KEEP_MS + 1)
    assert not m.state.jobs


def test_acquire_with_invalid_run_once_options_fails_validation():
    invalid = c.Once("", 1), c.Once("k", 0), c.Once("k", 2**63), c.Once("k", 1, period_ms=7)
    for command in read_lock("a", once=ONCE), lock("a", "b", once=ONCE), *[lock("a", once=each) for each in invalid]:
        assert validation_error(command).startswith("once")
