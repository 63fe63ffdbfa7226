"""Tests that a lock with `at_least` passes on neither before nor long after its minimum time."""

import pytest

from lockd_client import InvalidArgument, LockLost, NotOwned, Unavailable
from lockd_client._arguments import invalid
from lockd_client._holds import minimum_hold
from lockd_client.proto import lockd_pb2
from tests.client.holds.steps import BUSY, NOT_RENEWED, RELEASED, TTL, Steps, describe, grant, play, renewed


def test_busy_lock_is_not_acquired(driver):
    lock = driver.lock(at_least=600)
    assert not play(lock.acquire("agent", 0), BUSY)
    with pytest.raises(NotOwned):
        play(lock.release())


def test_lease_covers_the_minimum_time_before_the_work_begins(driver):
    lock = driver.lock(at_least=600)
    steps = Steps(lock.acquire("agent", 0))
    assert steps.answer(grant()).message.ttl_ms == 600_000
    assert steps.finish(renewed(600))
    assert lock.remaining() == pytest.approx(600)


@pytest.mark.parametrize(
    ("response", "kind", "text"),
    [(NOT_RENEWED, LockLost, None), (invalid("ttl", "is too long"), InvalidArgument, "at_least is too long")],
)
def test_lock_whose_lease_cannot_be_extended_is_given_back(driver, response, kind, text):
    lock = driver.lock(at_least=600)
    with pytest.raises(kind, match=text):
        play(lock.acquire("agent", 0), grant(), response)
    assert not lock.is_taken
    assert driver.background == ["Unlock 7 unused"]


@pytest.mark.parametrize(("event", "is_released"), [("time", True), ("break", True), ("fork", False), ("fault", False)])
def test_early_release_takes_effect_only_after_the_minimum_time_or_a_break(driver, event, is_released):
    steps = Steps(driver.held(at_least=20).release())
    assert steps.call.message.name == "a"
    assert describe(steps.answer(True)) == "Renew 7 finished"
    steps.finish(renewed())
    driver.pass_time(19)
    assert not driver.background
    actions = {
        "time": lambda: driver.pass_time(2),
        "break": driver.break_hold,
        "fork": lambda: (driver.clock.advance(2), driver.engine.reset_after_fork()),
        "fault": driver.engine.leases.lose_all,
    }
    actions[event]()
    assert driver.background == (["Unlock 7"] if is_released else [])


def test_release_after_the_minimum_time_is_immediate(driver):
    lock = driver.held(at_least=20)
    driver.clock.advance(21)
    assert describe(Steps(lock.release()).call) == "Unlock 7"


def test_early_release_reports_a_hold_that_has_ended(driver):
    with pytest.raises(LockLost):
        play(driver.held(at_least=TTL).release(), False)


def test_early_release_confirms_a_break_at_once(driver):
    lock = driver.held(at_least=20)
    driver.break_hold(within=10)
    with pytest.raises(LockLost):
        play(lock.release(), RELEASED)


@pytest.mark.parametrize("is_in_task", [False, True])
def test_failure_waives_the_minimum_time_only_for_the_retry_of_a_celery_task(driver, monkeypatch, is_in_task):
    monkeypatch.setattr(minimum_hold, "is_in_celery_task", lambda: is_in_task)
    lock = driver.held(at_least=20)
    with pytest.raises(MemoryError), minimum_hold.allowing_retries(lock):
        raise MemoryError
    assert isinstance(Steps(lock.release()).call.message, lockd_pb2.UnlockRequest) == is_in_task


def test_failed_release_within_the_minimum_time_says_that_it_was_the_release(driver):
    with pytest.raises(Unavailable, match=r"^Could not release the lock 'a'") as raised:
        play(driver.held(at_least=20).release(), Unavailable())
    assert raised.value.release_failed
