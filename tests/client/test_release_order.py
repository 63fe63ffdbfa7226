"""Tests, step by step, that the engine's later calls see the effect of a release that nobody waits for."""

import logging
import math

import pytest

from lockd_client import PermissionDenied, RequestId
from lockd_client._engine.links import Log
from lockd_client._engine.operation import Answer
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Call
from lockd_client.proto import lockd_pb2
from lockd_client.proto.lockd_pb2 import LockResponse, Result
from tests.client.engine_bench import GRANTED, QUEUED, Bench

RELEASED = lockd_pb2.UnlockResponse(outcome=lockd_pb2.RELEASED, released=True)
REFUSED = LockResponse(outcome=lockd_pb2.HELD_BY_OTHER)
PERMISSION_DENIED, RESOURCE_EXHAUSTED, FAILED_PRECONDITION = 7, 8, 9


@pytest.fixture
def bench():
    """Returns a connected engine that has just started to release the token 7, with 30 s left on its lease."""
    bench = Bench("a:1", "b:1")
    bench.lock()
    link = bench.open()
    bench.say(link, Result(id=bench.out()[0].id, lock=GRANTED))
    call = calls.unlock(7)
    call.timeout, call.is_idempotent = 30, True
    bench.engine.release(call, "a", bench.time)
    return bench


def kinds(operations):
    return [operation.WhichOneof("what") for operation in operations]


def answer(bench, *results):
    """Delivers results in one message, and runs the timers that they make due."""
    bench.say(bench.link, *results)
    if bench.engine.alarm <= bench.time:
        bench.pass_time(0)


def reconnect(bench):
    bench.break_off(bench.link)
    bench.pass_time(1)
    bench.open()


def warnings(bench):
    return [action.message for action in bench.actions(Log) if action.level >= logging.WARNING]


def test_next_lock_request_shares_the_message_of_the_release(bench):
    operation = bench.lock()
    unlock, lock = bench.out()
    answer(bench, Result(id=unlock.id, unlock=RELEASED), Result(id=lock.id, lock=GRANTED))
    assert operation.result.message.acquired
    assert not bench.engine.unfinished
    assert not bench.engine.releases
    assert warnings(bench) == []


@pytest.mark.parametrize(
    "call",
    [lambda: calls.is_locked("a"), lambda: calls.close_session(3), lambda: calls.unlock(0, name="a", force=True)],
)
def test_other_calls_are_held_back_until_the_release_is_confirmed_even_after_a_reconnect(bench, call):
    bench.submit(call())
    (first,) = bench.out()
    reconnect(bench)
    (unlock,) = bench.out()
    assert unlock.unlock.request.sequence == first.unlock.request.sequence
    answer(bench, Result(id=unlock.id, unlock=RELEASED))
    assert kinds(bench.out()) == [call().method.field]


def test_lock_request_with_the_callers_own_id_is_held_back(bench):
    bench.lock(request=RequestId(b"x" * 16, 9000))
    assert kinds(bench.out()) == ["unlock"]


def test_renewals_and_releases_are_not_held_back(bench):
    renewal = calls.renew(8, 30)
    renewal.is_scheduled = True
    bench.submit(renewal)
    bench.submit(calls.unlock(9))
    assert kinds(bench.out()) == ["renew", "unlock", "unlock"]


@pytest.mark.parametrize("method", [methods.STATUS, methods.HISTORY, methods.REPORT, methods.LIST_AWAITED])
def test_call_that_a_node_answers_locally_is_not_held_back(bench, method):
    operation = bench.submit(Call(method, method.request()))
    bench.out()
    assert operation.key  # It has been sent.


@pytest.mark.parametrize("unlock", [calls.unlock, calls.unlock_lost, calls.give_back])
def test_release_of_the_same_hold_is_held_back_even_after_a_reconnect(bench, unlock):
    bench.submit(unlock(7))
    assert kinds(bench.out()) == ["unlock"]
    reconnect(bench)
    (inner,) = bench.out()
    answer(bench, Result(id=inner.id, unlock=RELEASED))
    (outer,) = bench.out()
    assert outer.unlock.request.sequence > inner.unlock.request.sequence


def test_lock_request_does_not_pass_a_release_that_is_held_back(bench):
    """A re-entrant request would otherwise enter the old hold, and its waiters would never get their turn."""
    bench.engine.release(calls.unlock(7), "a", bench.time)
    bench.lock()
    for _ in range(2):
        (release,) = bench.out()
        answer(bench, Result(id=release.id, unlock=RELEASED))
    assert kinds(bench.out()) == ["lock"]


def test_call_is_not_held_back_by_a_later_release(bench):
    bench.submit(calls.is_locked("a"))
    bench.engine.release(calls.unlock(8), "b", bench.time)
    first, _second = bench.out()
    answer(bench, Result(id=first.id, unlock=RELEASED))
    assert kinds(bench.out()) == ["is_locked"]


def test_refusal_that_follows_the_release_on_one_stream_is_final(bench):
    operation = bench.lock()
    unlock, lock = bench.out()
    answer(bench, Result(id=unlock.id, unlock=RELEASED), Result(id=lock.id, lock=REFUSED))
    assert operation.result.message == REFUSED
    assert bench.out() == []


@pytest.mark.parametrize(
    "refusal",
    [
        {"lock": REFUSED},
        {"lock": LockResponse(outcome=lockd_pb2.DEADLOCK)},
        {"lock": LockResponse(outcome=lockd_pb2.UPGRADE_REFUSED)},
        {"error": lockd_pb2.Error(code=RESOURCE_EXHAUSTED, reason="QUOTA_REACHED")},
    ],
)
def test_lock_request_that_is_refused_before_the_release_is_made_again_after_it(bench, refusal):
    operation = bench.lock()
    unlock, lock = bench.out()
    answer(bench, Result(id=lock.id, **refusal))
    assert (operation.result, bench.out()) == (None, [])
    answer(bench, Result(id=unlock.id, unlock=RELEASED))
    (again,) = bench.out()
    assert again.lock.request.sequence > lock.lock.request.sequence
    answer(bench, Result(id=again.id, lock=GRANTED))
    assert operation.result.message.acquired


def test_refusal_after_a_reconnect_is_checked_once_because_it_may_be_the_record_of_the_first_attempt(bench):
    operation = bench.lock()
    bench.out()
    reconnect(bench)
    unlock, lock = bench.out()
    answer(bench, Result(id=unlock.id, unlock=RELEASED), Result(id=lock.id, lock=REFUSED))
    (again,) = bench.out()
    answer(bench, Result(id=again.id, lock=REFUSED))
    assert operation.result.message == REFUSED


def test_wait_that_ends_before_the_release_is_not_waited_for_again(bench):
    operation = bench.lock(wait=1)
    unlock, lock = bench.out()
    answer(bench, Result(id=lock.id, lock=QUEUED))
    bench.time += 1
    answer(bench, Result(id=lock.id, lock=LockResponse(outcome=lockd_pb2.TIMED_OUT)))
    answer(bench, Result(id=unlock.id, unlock=RELEASED))
    (again,) = [each for each in bench.out() if each.HasField("lock")]
    assert (again.lock.wait_ms, operation.result) == (1, None)


def test_abandoned_request_that_was_waiting_to_be_made_again_is_not_sent(bench):
    operation = bench.lock()
    unlock, lock = bench.out()
    answer(bench, Result(id=lock.id, lock=REFUSED))
    bench.engine.abandon(operation, bench.time)
    answer(bench, Result(id=unlock.id, unlock=RELEASED))
    assert bench.out() == []
    assert not bench.engine.unfinished


def test_release_that_is_denied_lets_later_calls_report_their_own_error(bench):
    operation = bench.submit(calls.is_locked("a"))
    bench.refuse(bench.link, bench.out()[0], PERMISSION_DENIED, "PERMISSION_DENIED")
    bench.refuse(bench.link, bench.out()[0], PERMISSION_DENIED, "PERMISSION_DENIED")
    assert isinstance(operation.result, PermissionDenied)
    assert bench.engine.releases


def test_release_is_retried_until_the_lease_ends_and_then_logged_and_left_to_the_background(bench):
    bench.out()
    for _ in range(29):
        bench.pass_time(1)
    assert bench.engine.releases
    assert warnings(bench) == []
    bench.pass_time(1)
    (warning,) = warnings(bench)
    assert warning.startswith("could not release the lock 'a', so it may still be held: ")
    (retry,) = bench.engine.unfinished
    assert (retry.is_background, retry.call.message.token, retry.request.sequence) == (True, 7, 2)
    assert not bench.engine.releases


def test_release_of_a_lock_that_was_no_longer_held_is_logged(bench):
    answer(bench, Result(id=bench.out()[0].id, unlock=lockd_pb2.UnlockResponse(outcome=lockd_pb2.NOT_HELD)))
    assert warnings(bench) == ["the lock 'a' was no longer held when its release arrived"]


@pytest.mark.parametrize("is_idempotent", [True, False])
def test_release_whose_id_has_become_too_old_gets_a_new_one_only_if_it_is_idempotent(bench, is_idempotent):
    (release,) = bench.engine.releases
    release.call.is_idempotent, release.deadline, release.last = is_idempotent, math.inf, math.inf
    (unlock,) = bench.out()
    bench.time += 300
    bench.refuse(bench.link, unlock, FAILED_PRECONDITION, "TOO_OLD")
    if is_idempotent:
        bench.open()
        answer(bench, Result(id=bench.out()[0].id, unlock=RELEASED))
    assert isinstance(release.result, Answer) is is_idempotent
    assert len(warnings(bench)) == (0 if is_idempotent else 1)
