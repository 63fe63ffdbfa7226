"""Tests the faults that InProcessLockd can inject: partitions, expired leases and lost locks."""

import pytest

from lockd_client import LockdClient
from lockd_client.errors import LockLost, NotOwned, OutcomeUnknown, SessionLost, Unavailable
from tests.support.eventually import TIMEOUT_S


@pytest.mark.slow
def test_a_client_that_is_cut_off_loses_its_lock_before_anybody_else_gets_it(lockd_server, lockd_client, in_thread):
    lock = lockd_client.lock("a", ttl=30)
    lock.acquire()
    other = lockd_server.client().lock("a")
    waits = in_thread(other.acquire)
    lockd_server.until_waiting("a")
    lockd_server.partition(lockd_client)
    lockd_server.advance(29.4)
    assert lock.lost.is_set()
    assert not other.owned
    assert lockd_server.holders("a") != ()
    lockd_server.advance(0.6)
    assert other.owned
    assert waits.result(TIMEOUT_S)


@pytest.mark.slow
def test_partitioned_call_blocks_until_the_clock_reaches_its_timeout(lockd_server, in_thread):
    client = lockd_server.client(timeout=10)
    client.is_locked("a")
    lockd_server.partition(client)
    asks = in_thread(client.is_locked, "a")
    lockd_server.until_asking(client)
    lockd_server.advance(9)
    assert not asks.done()
    lockd_server.advance(1)
    with pytest.raises(Unavailable, match="no answer within"):
        asks.result(TIMEOUT_S)


@pytest.mark.slow
def test_write_during_a_partition_raises_outcome_unknown(lockd_server, lockd_client, in_thread):
    lockd_client.is_locked("a")
    lockd_server.partition(lockd_client)
    asks = [in_thread(lockd_client.Lock, "a"), in_thread(lockd_client.try_lock, "b", ttl=30)]
    lockd_server.until_asking(lockd_client, 2)
    lockd_server.advance(11)
    for each in asks:
        with pytest.raises(OutcomeUnknown):
            each.result(TIMEOUT_S)


def test_first_call_of_a_partitioned_client_blocks_until_healed(lockd_server, lockd_client, in_thread):
    lockd_server.partition(lockd_client)
    asks = in_thread(lockd_client.is_locked, "a")
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(5)
    assert not asks.done()
    lockd_server.heal(lockd_client)
    assert asks.result(TIMEOUT_S) is False


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0, 1, 5, 14, 16, 28])
def test_a_lock_survives_a_partition_that_is_shorter_than_its_ttl(lockd_server, lockd_client, seconds):
    lock = lockd_client.lock("a", ttl=30)
    lock.acquire()
    lockd_server.partition(lockd_client)
    lockd_server.advance(seconds)
    lockd_server.heal(lockd_client)
    lockd_server.advance(100)
    assert lock.owned


@pytest.mark.slow
def test_client_recovers_after_a_long_partition(lockd_server, lockd_client):
    lockd_client.lock("a").acquire()
    lockd_server.partition(lockd_client)
    lockd_server.advance(3600)
    lockd_server.heal(lockd_client)
    assert not lockd_client.is_locked("a")


@pytest.mark.slow
def test_client_call_succeeds_immediately_after_a_simulated_partition_heals(lockd_server, lockd_client):
    """Lock() has no request ID, so its outcome would sometimes be unknown if heal() did not check the connection."""
    for seconds in (1, *[20] * 10):
        lockd_client.is_locked("a")
        lockd_server.partition(lockd_client)
        lockd_server.advance(seconds)
        lockd_server.heal(lockd_client)
        assert lockd_client.Lock("a")
        assert lockd_client.Unlock("a")


@pytest.mark.slow
def test_client_reconnects_without_advancing_the_clock(lockd_server, lockd_client):
    (proxy,) = lockd_server._proxies_of(lockd_client)
    for _ in range(5):
        assert not lockd_client.is_locked("a")
        lockd_server._node.call(proxy.drop)


@pytest.mark.slow
def test_partition_does_not_affect_other_clients(lockd_server, lockd_client):
    other = lockd_server.client().lock("a")
    other.acquire()
    lockd_server.partition(lockd_client)
    lockd_server.advance(1000)
    assert other.owned


@pytest.mark.slow
def test_partitioned_client_leaves_the_lock_queue_after_the_keepalive_timeout(lockd_server, lockd_client, in_thread):
    """The waiter leaves after the 15 s keepalive timeout, plus 2 s in which it could reconnect."""
    lockd_server.client().lock("a").acquire()
    waits = in_thread(lockd_client.lock("a").acquire)
    lockd_server.until_waiting("a")
    lockd_server.advance(0)  # The client must have learned that it is queued, or its attempt would time out sooner.
    lockd_server.partition(lockd_client)
    lockd_server.advance(16.9)
    assert len(lockd_server.waiters("a")) == 1
    lockd_server.advance(0.1)
    assert lockd_server.waiters("a") == ()
    assert not waits.done()


@pytest.mark.slow
def test_waiter_keeps_its_place_through_a_short_partition(lockd_server, lockd_client, in_thread):
    holder = lockd_server.client().lock("a")
    holder.acquire()
    waits = in_thread(lockd_client.lock("a").acquire)
    place = lockd_server.until_waiting("a")[0]
    lockd_server.partition(lockd_client)
    lockd_server.advance(8)
    lockd_server.heal(lockd_client)
    assert [each.agent for each in lockd_server.waiters("a")] == [place.agent]
    holder.release()
    assert waits.result(TIMEOUT_S)


def test_simulated_partition_of_one_client_also_blocks_other_clients_with_the_same_endpoint(lockd_server, in_thread):
    with LockdClient() as one, LockdClient(timeout=2) as other:
        lockd_server.partition(one)
        asks = in_thread(other.is_locked, "a")
        lockd_server.until_asking(other)
        assert not asks.done()
        lockd_server.heal(other)
        assert asks.result(TIMEOUT_S) is False


def test_in_process_server_refuses_to_simulate_a_partition_for_another_servers_client(lockd_server):
    with (
        LockdClient(endpoints=["127.0.0.1:1"]) as stranger,
        pytest.raises(ValueError, match=r"connects to 127\.0\.0\.1:1, not to this lockd"),
    ):
        lockd_server.partition(stranger)


@pytest.mark.slow
def test_client_detects_a_simulated_lease_expiry_at_its_next_renewal(lockd_server, lockd_client, in_thread):
    lock = lockd_client.lock("a", ttl=30)
    lock.acquire()
    other = lockd_server.client().lock("a")
    waits = in_thread(other.acquire)
    lockd_server.until_waiting("a")
    lockd_server.expire("a")
    assert other.owned
    assert lock.owned
    lockd_server.advance(10)
    assert lock.lost.is_set()
    assert waits.result(TIMEOUT_S)


def test_release_raises_lock_lost_after_a_simulated_lease_expiry(lockd_server, lockd_client):
    lock = lockd_client.lock("a", lock_delay=5)
    lock.acquire()
    lockd_server.expire("a")
    with pytest.raises(LockLost):
        lock.release()
    assert lockd_client.try_lock("a", ttl=30).delayed_until_ms > 0


@pytest.mark.slow
def test_expiring_a_lock_in_a_session_ends_all_of_the_sessions_locks(lockd_server, lockd_client):
    session = lockd_client.open_session(ttl=30)
    for name in ("a", "b"):
        lockd_client.lock(name, session=session).acquire()
    lockd_server.expire("a")
    assert lockd_server.holders("b") == ()
    lockd_server.advance(10)
    assert session.lost.is_set()


def test_simulating_expiry_raises_if_the_lock_is_not_held_or_has_no_lease(lockd_server, lockd_client):
    with pytest.raises(LookupError, match="'a' is not held"):
        lockd_server.expire("a")
    lockd_client.lock("a", ttl=0).acquire()
    with pytest.raises(ValueError, match="held without a lease"):
        lockd_server.expire("a")


def test_simulated_lock_loss_notifies_the_client_but_the_node_keeps_the_lock_until_release(lockd_server, lockd_client):
    said = []
    lock = lockd_client.lock("a")
    lock.on_lost(lambda: said.append("lost"))
    with pytest.raises(LockLost), lock:
        lockd_server.lose(lock)
        assert lock.lost.is_set()
        assert said == ["lost"]
        assert lockd_server.holders("a") != ()
        with pytest.raises(LockLost):
            lock.check()
    lockd_server.advance(0)
    assert lockd_server.holders("a") == ()


@pytest.mark.slow
def test_losing_a_session_loses_its_locks_and_leaves_them_to_expire(lockd_server, lockd_client):
    session = lockd_client.open_session()
    lock = lockd_client.lock("a", session=session)
    lock.acquire()
    lockd_server.lose(session)
    assert lock.lost.is_set()
    with pytest.raises(SessionLost):
        lockd_client.lock("b", session=session).acquire()
    session.close()
    assert lockd_server.holders("a") != ()
    lockd_server.advance(31)
    assert lockd_server.holders("a") == ()


def test_simulating_the_loss_of_an_unheld_lock_raises_not_owned(lockd_server, lockd_client):
    with pytest.raises(NotOwned):
        lockd_server.lose(lockd_client.lock("a"))
