"""Tests that each acquisition is released exactly once, and that a holder learns of a loss, whatever fails first."""

import math
import pickle
from unittest.mock import Mock

import pytest

from lockd_client import (
    ClientClosed,
    HoldBusy,
    LockLost,
    NotOwned,
    OutcomeUnknown,
    RequestId,
    Slots,
    State,
    Unauthenticated,
    Unavailable,
    now,
)
from lockd_client._engine import releases
from lockd_client._engine.operation import Answer
from lockd_client.proto import lockd_pb2
from tests.client.holds.steps import NOT_HELD, RELEASED, TTL, Steps, describe, grant, play, renewed

REQUEST = RequestId(id=b"first", not_after_ms=1)
SHARED = (("a", True),)


@pytest.fixture(params=["own lease", "session"])
def lock(request, driver):
    """Provides a held lock."""
    return driver.held(session=driver.session() if request.param == "session" else None)


@pytest.mark.parametrize(("error", "reused"), [(Unavailable(), None), (OutcomeUnknown(request=REQUEST), REQUEST)])
def test_failed_release_goes_on_in_the_background_with_any_id_that_may_have_arrived(driver, lock, error, reused):
    with pytest.raises(type(error)):
        play(lock.release(), error)
    assert driver.background == ["Unlock 7"]
    assert driver.calls[0].request == reused


@pytest.mark.parametrize("kind", [Unavailable, OutcomeUnknown, Unauthenticated])
def test_failed_release_says_that_it_was_the_release(lock, kind):
    with pytest.raises(kind, match=r"^Could not release the lock 'a'.* the cause$") as raised:
        play(lock.release(), kind("the cause"))
    assert "nothing was changed" not in str(raised.value)
    assert raised.value.release_failed
    assert pickle.loads(pickle.dumps(raised.value)).release_failed


def test_failure_to_close_a_session_says_that_it_was_the_release(driver):
    with pytest.raises(Unavailable, match=r"^Could not release the locks of session \d+") as raised:
        play(driver.session().close(), Unavailable())
    assert raised.value.release_failed


def test_release_without_waiting_is_retried_while_the_hold_lasts_and_never_counts_twice(driver, lock):
    play(lock.release(wait=False))
    assert driver.background == ["Unlock 7"]
    assert driver.calls[0].timeout == pytest.approx(math.inf if lock.spec.reentrant else TTL)
    assert driver.calls[0].is_idempotent == (not lock.spec.reentrant)


def test_release_waits_if_too_many_others_are_outstanding(driver, lock, monkeypatch):
    monkeypatch.setattr(releases, "RELEASES_MAX", 0)
    play(lock.release(wait=False), RELEASED)
    assert not driver.background


def test_released_lock_is_not_reported_as_lost_later(driver, lock):
    play(lock.release(), RELEASED)
    driver.pass_time(TTL + 1)
    assert "lock" not in driver.losses


def test_release_leaves_alone_a_hold_that_another_thread_has_acquired_meanwhile(driver, lock):
    driver.before.append(lambda: (play(lock.release(), RELEASED), play(lock.acquire("other", 0), grant(8))))
    with pytest.raises(NotOwned):
        play(lock.release())
    assert not lock.roll_back(0, 7)
    assert lock.discard(7) == 0
    assert lock.is_owned
    assert not driver.background


def test_each_release_in_a_finalizer_releases_one_acquisition_later(driver):
    lock = driver.held(session=driver.session(), times=2)
    driver.deferred = []
    for count in (1, 2):
        assert lock.is_owned
        play(lock.release())
        driver.deferred.pop()()
        assert driver.background == ["Unlock 7"] * count
    assert not lock.is_taken


def test_interrupted_reentry_gives_back_only_its_own_acquisition(driver):
    lock = driver.held(session=driver.session(), times=2)
    assert lock.roll_back(1, 7)
    assert not lock.roll_back(1, 7)
    assert lock.is_owned
    assert driver.background == ["Unlock 7 unused"]


# ---- lost holds


def test_release_after_a_pause_reports_the_loss_and_keeps_the_lock_delay(driver, lock):
    driver.clock.advance(TTL + 1)
    for action in (lock.check, lambda: play(lock.release())):
        with pytest.raises(LockLost, match="did not run for at least 21.0 s"):
            action()
    assert "lock" in driver.losses
    assert driver.background == ["Unlock 7 lost"]


@pytest.mark.parametrize("was_lost_before", [False, True])
def test_loss_is_blamed_on_the_closed_client_only_if_that_came_first(driver, lock, was_lost_before):
    if was_lost_before:
        driver.break_hold()
    driver.engine.close(now())
    with pytest.raises(LockLost) as lost:
        lock.check()
    assert isinstance(lost.value, ClientClosed) != was_lost_before


def test_inner_release_that_finds_the_hold_gone_ends_the_outer_one_but_not_the_session(driver):
    lock = driver.held(session=driver.session(), times=2)
    with pytest.raises(LockLost):
        play(lock.release(), NOT_HELD)
    assert not lock.is_owned
    assert lock.remaining() == 0
    for action in (lock.check, lambda: play(lock.release())):
        with pytest.raises(LockLost):
            action()
    assert driver.losses == ["lock"]
    assert driver.background == ["Unlock 7"]


def test_lock_that_was_lost_can_be_held_and_lost_again(driver, lock):
    states: list[State] = []
    on_lost = Mock()
    lock.on_state(states.append)
    driver.break_hold()
    lock.on_lost(on_lost)
    with pytest.raises(LockLost):
        play(lock.release())
    assert play(lock.acquire("agent", 0), grant(8))
    assert lock.is_owned
    driver.pass_time(TTL - 1)
    assert on_lost.call_count == 1
    driver.pass_time(2)
    assert on_lost.call_count == 2
    assert states == [State.LOST, State.SUSPENDED, State.LOST]


@pytest.mark.parametrize("response", [RELEASED, Unavailable()])
def test_release_confirms_a_break_before_it_reports_the_loss(driver, lock, response):
    driver.break_hold(within=10, by="ada", by_identity="admin", reason="stuck")
    assert driver.losses == ["lock"]
    steps = Steps(lock.release())
    assert describe(steps.call) == "Unlock 7"
    with pytest.raises(LockLost) as lost:
        steps.answer(response)
    assert lost.value.broken_by == "ada"
    assert lost.value.broken_by_identity == "admin"
    assert lost.value.broken_because == "stuck"


@pytest.mark.parametrize(("within", "elapsed", "left"), [(10, 0, 9.75), (10, 11, 0), (600, 5, TTL - 5)])
def test_time_to_stop_ends_with_the_break_or_with_the_lease_as_it_was_then(driver, lock, within, elapsed, left):
    assert lock.time_to_stop() is None
    driver.break_hold(within=within)
    driver.clock.advance(elapsed)
    lock.lease.renewed(renewed(), now())
    assert lock.time_to_stop() == pytest.approx(left)


def test_broken_hold_has_no_time_to_stop_once_its_session_is_closed(driver):
    session = driver.session()
    lock = driver.held(session=session)
    driver.break_hold(within=10)
    play(session.close(), None)
    assert lock.time_to_stop() == 0
    assert driver.losses == ["lock"]


def test_break_of_one_hold_spares_the_others_in_its_session(driver):
    lock = driver.lock(session=driver.session())
    play(lock.acquire("agent", 0), grant(8))
    driver.break_hold()
    assert lock.is_owned


@pytest.mark.parametrize(("elapsed", "release"), [(0, "Unlock 7"), (TTL + 1, "Unlock 7 lost")])
def test_discarding_a_hold_releases_each_acquisition(driver, elapsed, release):
    lock = driver.held(session=driver.session(), times=2)
    driver.clock.advance(elapsed)
    assert lock.discard(7) == 2
    assert not lock.is_taken
    assert driver.background == [release] * 2
    assert ("lock" in driver.losses) == bool(elapsed)


def test_forked_child_neither_releases_its_parents_hold_nor_runs_its_callbacks(driver, lock):
    on_lost = Mock()
    lock.on_lost(on_lost)
    driver.engine.reset_after_fork()
    with pytest.raises(LockLost):
        play(lock.release())
    assert not driver.background
    on_lost.assert_not_called()


def test_forked_child_can_acquire_the_lock_object_of_its_parent(driver):
    lock = driver.held()
    driver.engine.reset_after_fork()
    lock.forget_inherited_hold()
    assert play(lock.acquire("child", 0), grant(8))


# ---- sessions whose objects were garbage-collected


def test_abandoned_session_is_renewed_until_its_last_lock_is_released(driver):
    session = driver.session()
    lock = driver.held(session=session)
    session.abandon()
    assert session.lease.renews
    assert driver.engine.has_work
    play(lock.release(), RELEASED)
    assert not session.lease.renews
    assert not driver.engine.has_work


# ---- conversions


def interrupt_conversion(lock, target=SHARED):
    """Starts a conversion whose caller gives up after the request has been sent."""
    steps = Steps(lock.convert(lambda _: target))
    steps.call.undo(Mock(result=None, request=REQUEST))
    with pytest.raises(KeyboardInterrupt):
        steps.answer(KeyboardInterrupt())


def unlocks(driver):
    return [describe(call) for call in driver.calls if isinstance(call.message, lockd_pb2.UnlockRequest)]


def test_release_during_a_conversion_is_sent_once_with_the_new_token(driver, lock):
    conversion = Steps(lock.convert(lambda _: SHARED))
    with pytest.raises(HoldBusy):
        play(lock.acquire("agent", 0))
    play(lock.release())
    assert play(lock.acquire("agent", 0), grant(9))
    with pytest.raises(NotOwned):
        conversion.answer(lockd_pb2.LockResponse(acquired=True, token=8))
    play(lock.release(), RELEASED)
    assert driver.background == ["Unlock 8"]


def test_release_after_an_interrupted_conversion_first_finds_the_token(driver, lock):
    interrupt_conversion(lock)
    lock.check()
    steps = Steps(lock.release())
    assert describe(steps.answer(lockd_pb2.CancelResponse(token=8))) == "Unlock 8"
    steps.finish(RELEASED)
    assert lock.items == (("a", False),)


def test_release_that_cannot_find_its_token_says_that_it_was_the_release(lock):
    interrupt_conversion(lock)
    with pytest.raises(Unavailable, match=r"^Could not release the lock 'a'") as raised:
        play(lock.release(), Unavailable())
    assert raised.value.release_failed


def test_reentry_after_an_interrupted_conversion_first_finds_the_token(driver):
    lock = driver.held(session=driver.session())
    interrupt_conversion(lock)
    assert play(lock.acquire("agent", 0), lockd_pb2.CancelResponse(), grant())


def test_hold_whose_token_is_unknown_is_released_once_the_cluster_responds(driver):
    session = driver.session(is_managed=True)
    lock = driver.held(session=session)
    interrupt_conversion(lock)
    inquiry = Steps(lock.replacement.find_outcome(driver))
    with pytest.raises(Unavailable):
        play(lock.release(), Unavailable())
    assert not lock.is_taken
    inquiry.finish(lockd_pb2.CancelResponse(token=8))
    assert unlocks(driver) == ["Unlock 8"]


def test_interrupted_exchange_of_locks_protects_nothing(driver):
    lock = driver.held()
    interrupt_conversion(lock, (("b", False),))
    assert not lock.is_owned
    for check in (lock.check, lock.progress):
        with pytest.raises(OutcomeUnknown):
            check()


def test_slots_count_as_held_only_while_they_are_certain(driver):
    lock = driver.lock(names=(Slots("a", slots=4, take=2),))
    granted = lockd_pb2.Want(name="a", slots=4, take=2, held_slots=[1, 3])
    play(lock.acquire("agent", 0), grant(granted=[granted]))
    assert lock.slots == {"a": (1, 3)}
    interrupt_conversion(lock, (("b", False),))
    assert lock.slots == {}
    play(lock.release(), lockd_pb2.CancelResponse(), RELEASED)
    assert lock.slots == {}


def test_release_of_a_detached_lock_spares_its_ticket_and_frees_the_object(driver, lock):
    assert play(lock.detach(TTL, None, []), lockd_pb2.LockResponse(acquired=True, token=8)) == 8
    assert lock.is_taken
    play(lock.release())
    assert not lock.is_taken
    assert not driver.background


# ---- watching for waiters


def test_each_hold_is_watched_afresh_until_it_ends(driver, lock):
    monitor = lock.start_monitor(Mock(), Mock())
    monitor.is_wanted = True
    on_wanted = Mock()
    monitor.on_wanted(on_wanted)
    on_wanted.assert_called_once()
    play(lock.release(), RELEASED)
    assert not driver.engine.hold_checks
    play(lock.acquire("agent", 0), grant(8))
    assert not monitor.is_wanted
    assert driver.background == ["CheckToken 7", "CheckToken 8"]
    driver.pass_time(TTL - 1)
    assert driver.engine.hold_checks
    driver.pass_time(2)
    assert not driver.engine.hold_checks


@pytest.mark.parametrize("is_converting", [False, True])
def test_watched_hold_is_lost_if_its_token_is_gone_unless_a_conversion_may_have_replaced_it(
    driver, lock, is_converting
):
    lock.start_monitor(Mock(), Mock())
    (check,) = driver.engine.unfinished
    if is_converting:
        interrupt_conversion(lock)
    check.result = Mock(Answer, message=lockd_pb2.CheckTokenResponse(), sent=now())
    check.done(check)
    assert lock.is_owned == is_converting
    assert driver.losses == ([] if is_converting else ["lock"])
