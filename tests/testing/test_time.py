"""Tests that the clock stands still until advance() is called, and that its effects are complete when it returns."""

import math
import threading
from unittest.mock import patch

import pytest

from lockd.testing.clients import Clients
from lockd_client import LockdClient, State, now
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time


@pytest.mark.slow
def test_lock_is_renewed_while_the_clock_advances(lockd_server, lockd_client):
    lock = lockd_client.lock("a", ttl=30)
    assert lock.acquire()
    lockd_server.advance(300)
    assert lock.owned
    assert [holder.token for holder in lockd_server.holders("a")] == [lock.token]


@pytest.mark.slow
def test_lock_with_the_shortest_ttl_survives_a_long_advance_of_the_manual_clock(lockd_server, lockd_client):
    lock = lockd_client.lock("a", ttl=2)
    states: list[State] = []
    lock.on_state(states.append)
    lock.acquire()
    lockd_server.advance(60)
    assert lock.owned
    assert states == []


@pytest.mark.long("simulates hours of renewals")
def test_lock_with_a_short_ttl_keeps_being_renewed_while_the_fake_clock_advances_by_hours(lockd_server, lockd_client):
    lock = lockd_client.lock("a", ttl=30)
    lock.acquire()
    lockd_server.advance(6 * 3600)
    assert lock.owned


def test_test_server_still_answers_after_its_clock_advances_by_a_year(lockd_server, lockd_client):
    lockd_server.advance(365 * 86_400)
    assert not lockd_client.is_locked("a")


@pytest.mark.slow
def test_unrenewed_lock_passes_to_the_next_waiter_after_its_ttl(lockd_server, in_thread):
    lock = lockd_server.client().lock("a", ttl=30, auto_renew=False)
    lock.acquire()
    first = lock.token
    other = lockd_server.client().lock("a")
    waits = in_thread(other.acquire)
    lockd_server.until_waiting("a")
    lockd_server.advance(29)
    assert lock.owned
    assert not other.owned
    lockd_server.advance(1)
    assert lock.lost.is_set()
    assert lockd_server.holders("a")[0].token == other.token > first
    assert waits.result(TIMEOUT_S)


@pytest.mark.slow
def test_waiter_gives_up_when_the_clock_reaches_its_timeout(lockd_server, lockd_client, in_thread):
    lockd_client.lock("a").acquire()
    waits = in_thread(lockd_server.client().lock("a").acquire, timeout=5)
    lockd_server.until_waiting("a")
    lockd_server.advance(4.9)
    assert len(lockd_server.waiters("a")) == 1
    lockd_server.advance(0.1)
    assert lockd_server.waiters("a") == ()
    assert not waits.result(TIMEOUT_S)


@pytest.mark.slow
def test_lock_wait_without_a_timeout_survives_a_long_advance_of_the_manual_clock(lockd_server, lockd_client, in_thread):
    """Calls without a session wait under the node's own lease, which the node keeps renewing."""
    lock = lockd_client.lock("a", ttl=600)
    lock.acquire()
    other = lockd_server.client().lock("a")
    waits = in_thread(other.acquire)
    lockd_server.until_waiting("a")
    lockd_server.advance(3700)
    assert lock.owned
    assert not waits.done(), waits.result()
    (waiter,) = lockd_server.waiters("a")
    assert waiter.waited >= 3700
    lock.release()
    assert waits.result(TIMEOUT_S)


@pytest.mark.slow
def test_wait_for_a_shared_lock_object_times_out_on_the_manual_clock(lockd_server, lockd_client, in_thread):
    lock = lockd_client.lock("a")
    lock.acquire()
    waits = in_thread(lock.acquire, timeout=5)

    def gives_up() -> bool:
        lockd_server.advance(1)
        return bool(waits.done())

    eventually(gives_up)
    assert lockd_server.elapsed >= 5
    assert waits.result() is False
    assert lock.owned


def test_advancing_the_test_clock_runs_lock_lost_callbacks_before_returning(lockd_server, lockd_client):
    said = []
    lock = lockd_client.lock("a", ttl=30, auto_renew=False)
    lock.on_lost(lambda: said.append("lost"))
    lock.acquire()
    lockd_server.advance(30)
    assert said == ["lost"]


@pytest.mark.slow
def test_lock_granted_while_the_manual_clock_advances_is_renewed(lockd_server, in_thread):
    """The next holder keeps its lock, however far the clock is advanced in one call."""
    lockd_server.client().lock("a", ttl=30, auto_renew=False).acquire()
    other = lockd_server.client().lock("a", ttl=30)
    waits = in_thread(other.acquire)
    lockd_server.until_waiting("a")
    lockd_server.advance(200)
    assert waits.result(TIMEOUT_S)
    assert other.owned


@pytest.mark.slow
def test_advancing_the_clock_ends_a_lock_delay(lockd_server, lockd_client):
    lockd_client.lock("a", ttl=30, auto_renew=False, lock_delay=10).acquire()
    lockd_server.advance(31)
    assert not lockd_client.try_lock("a", ttl=30)
    lockd_server.advance(10)
    assert lockd_client.try_lock("a", ttl=30)


@pytest.mark.slow
def test_leases_and_waits_on_the_in_process_server_do_not_expire_as_real_time_passes(
    lockd_server, lockd_client, in_thread
):
    lock = lockd_client.lock("a", ttl=2, auto_renew=False)
    lock.acquire()
    waits = in_thread(lockd_server.client(timeout=1).lock("a").acquire, timeout=1)
    lockd_server.until_waiting("a")
    sleep_in_real_time(2.5)
    assert lock.owned
    assert lock.remaining() > 1.8
    assert not waits.done()
    assert lockd_server.elapsed == 0


def test_advance_moves_the_clock_by_the_given_duration(lockd_server):
    before = now()
    lockd_server.advance(100)
    lockd_server.advance(0)
    assert lockd_server.elapsed == now() - before == pytest.approx(100.002)


@pytest.mark.parametrize("seconds", [-1, math.inf, math.nan])
def test_advancing_the_fake_clock_by_a_negative_or_non_finite_duration_is_rejected(lockd_server, seconds):
    with pytest.raises(ValueError, match="must be finite and at least 0"):
        lockd_server.advance(seconds)


def test_nested_advance_of_the_manual_clock_is_rejected(lockd_server, lockd_client):
    refused = []

    def callback() -> None:
        with pytest.raises(RuntimeError, match="already being advanced"):
            lockd_server.advance(1)
        refused.append(True)

    lock = lockd_client.lock("a", ttl=30, auto_renew=False)
    lock.on_lost(callback)
    lock.acquire()
    lockd_server.advance(30)
    assert refused == [True]


@pytest.mark.slow
def test_directly_created_client_follows_the_manual_clock(lockd_server):
    with LockdClient() as client:
        assert client.endpoints == (lockd_server.endpoint,)
        lock = client.lock("a", ttl=30)
        lock.acquire()
        lockd_server.advance(100)
        assert lock.owned
        assert lock.remaining() <= 30


@pytest.mark.slow
def test_busy_threads_do_not_block_advancing_the_manual_clock(lockd_server, lockd_client, in_thread):
    is_over = threading.Event()

    def lock_and_unlock() -> int:
        client, count = lockd_server.client(), 0
        while not is_over.is_set():
            with client.lock("b"):
                count += 1
        return count

    busy = [in_thread(lock_and_unlock) for _ in range(2)]
    lock = lockd_client.lock("a", ttl=2)
    lock.acquire()
    lockd_server.advance(4)
    is_over.set()
    assert all(each.result(TIMEOUT_S) for each in busy)
    assert lock.owned


def test_advancing_the_test_clock_times_out_if_a_lock_lost_callback_blocks(lockd_server, lockd_client):
    lockd_server._all_clients._timeout_s = 0.2
    may_return = threading.Event()
    lock = lockd_client.lock("a", ttl=30, auto_renew=False)
    lock.on_lost(may_return.wait)
    lock.acquire()
    with pytest.raises(TimeoutError, match="cannot advance the clock: .* an on_lost"):
        lockd_server.advance(60)
    may_return.set()


def test_advancing_the_clock_does_no_work_for_closed_clients(lockd_server, lockd_client):
    with lockd_server.client() as client, client.lock("a"):
        pass
    with patch.object(Clients, "_run_due", autospec=True, side_effect=Clients._run_due) as run_due:
        lockd_server.advance(10)
    driven = [call.args[1] for call in run_due.call_args_list]
    assert lockd_client._transport in driven
    assert client._transport not in driven
