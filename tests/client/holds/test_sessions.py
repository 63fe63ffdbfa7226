"""Tests that a session is renewed while it is needed, and is never closed under work that relies on it."""

import math
from unittest.mock import Mock

import pytest

from lockd_client import ClientClosed, SessionLost, State, Unavailable, now
from lockd_client._holds.session_state import MANY_TTLS, ManagedSessions, SessionState, cancel_waits
from tests.client.holds.steps import NOT_RENEWED, TTL, Steps, describe, grant, opened, play


def test_session_is_renewed_and_tells_every_listener_of_its_loss(driver):
    session = driver.session()
    listeners = []
    for register in [session.add_signal, session.on_lost, session.on_state] * 2:
        listeners.append(Mock())
        register(listeners[-1])
    driver.pass_time(11)
    assert driver.background == ["KeepAlive 1"]
    assert session.state() is State.CONNECTED
    assert session.remaining() == pytest.approx(TTL - 11)
    driver.pass_time(TTL)
    assert [listener.call_count for listener in listeners] == [1] * 6
    with pytest.raises(SessionLost):
        session.require_open()


def test_session_that_has_expired_on_its_way_is_not_opened(driver):
    session = SessionState(driver, TTL, "ada", Mock())
    steps = Steps(session.open())
    assert steps.call.message.owner == "ada"
    assert describe(steps.answer(opened(left=1))) == "KeepAlive 1"
    with pytest.raises(SessionLost):
        steps.answer(NOT_RENEWED)
    assert session.id == session.remaining() == 0
    play(session.close())


@pytest.mark.parametrize("way", ["answered", "outage", "finalizer"])
def test_closing_a_session_ends_its_locks_and_reaches_the_cluster(driver, way):
    session = driver.session()
    lock = driver.held(session=session)
    if way == "answered":
        play(session.close(), None)
    elif way == "outage":
        with pytest.raises(Unavailable):
            play(session.close(), Unavailable())
    else:
        driver.deferred = []
        play(session.close())
        with pytest.raises(SessionLost, match="closed"):
            play(session.get())
        driver.deferred.pop()()
    play(session.close())
    assert not lock.is_owned
    assert session.state() is None
    assert driver.losses == ["lock"]
    assert driver.background == ([] if way == "answered" else ["CloseSession 1"])


def test_lost_session_is_left_to_expire_so_that_its_lock_delays_apply(driver):
    session = driver.session()
    driver.clock.advance(TTL + 1)
    play(session.close())
    assert driver.losses == ["session"]
    assert not driver.background


def test_threads_that_open_a_managed_session_at_once_share_the_first_and_close_the_other(driver):
    sessions = ManagedSessions(driver)
    slower = Steps(sessions.get(TTL))
    first = play(sessions.get(TTL), opened(1))
    assert slower.finish(opened(2)) is first
    assert play(sessions.get(TTL)) is first
    driver.pass_time(11)
    assert driver.background == ["CloseSession 2", "KeepAlive 1"]


def test_client_warns_once_when_its_reentrant_locks_have_used_many_ttls(driver, caplog):
    sessions = ManagedSessions(driver)
    for count in range(1, 2 * MANY_TTLS + 1):
        play(sessions.get(TTL + count), opened(count))
        assert caplog.text.count("different TTLs") == (0 if count < MANY_TTLS else 1)


def test_replacing_an_expired_session_does_not_count_as_another_ttl(driver, caplog):
    sessions = ManagedSessions(driver)
    for count in range(1, MANY_TTLS):
        play(sessions.get(TTL + count), opened(count))
    driver.pass_time(2 * TTL)
    assert play(sessions.get(TTL + 1), opened(MANY_TTLS)).id == MANY_TTLS
    assert "different TTLs" not in caplog.text


@pytest.mark.parametrize(("holds", "elapsed", "is_closed"), [(0, 0, True), (1, 0, False), (0, TTL + 1, False)])
def test_client_closes_a_managed_session_only_if_no_work_may_rely_on_it(driver, holds, elapsed, is_closed):
    sessions = ManagedSessions(driver)
    driver.held(session=play(sessions.get(TTL), opened()), times=holds)
    driver.clock.advance(elapsed)
    sessions.close()
    assert driver.background == (["CloseSession 1"] if is_closed else [])


def test_closing_the_managed_sessions_ends_their_waits_and_voids_a_grant_on_its_way(driver):
    sessions = ManagedSessions(driver)
    steps = Steps(driver.lock(session=play(sessions.get(TTL), opened())).acquire("agent", 0))
    wait = driver.engine.submit(steps.call, Mock(), now())
    sessions.close()
    assert isinstance(wait.result, ClientClosed)
    with pytest.raises(SessionLost):
        steps.answer(grant())


def test_sessions_of_a_client_that_was_garbage_collected_are_left_to_expire(driver):
    play(ManagedSessions(driver).get(TTL), opened())
    driver.pass_time(11)
    assert not driver.background


def test_cancelling_the_waits_ends_a_request_for_a_lock(driver):
    driver.engine.submit(Steps(driver.lock().acquire("agent", math.inf)).call, Mock(), now())
    play(cancel_waits(driver))
    assert not driver.background
