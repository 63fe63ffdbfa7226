"""Checks that a caller who waits for a lock keeps trying through an outage, on a real node with a manual clock."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import OutcomeUnknown, SessionLost, Unavailable
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

HOUR = 3600


@pytest.fixture
def in_thread(lockd_server):
    with ThreadPoolExecutor() as pool:
        yield pool.submit
        lockd_server.close()


@pytest.fixture
def holder(lockd_server):
    lock = lockd_server.client().lock("a", ttl=0)
    lock.acquire()
    return lock


def partition_once_queued(server, client):
    server.until_waiting("a")
    server.advance(0)
    server.partition(client)


@pytest.mark.parametrize("reentrant", [False, True])
@pytest.mark.parametrize(
    ("timeout", "outage"), [(HOUR, 40), (None, 40), pytest.param(HOUR, 700, marks=pytest.mark.slow)]
)
def test_waiting_acquire_gets_the_lock_after_a_network_outage(
    lockd_server, lockd_client, holder, in_thread, caplog, reentrant, timeout, outage
):
    """The short outage outlasts the session, and the long one also outlasts the request id and its record."""
    lock = lockd_client.lock("a", ttl=20, reentrant=reentrant)
    waits = in_thread(lock.acquire, timeout=timeout)
    partition_once_queued(lockd_server, lockd_client)
    lockd_server.advance(outage)
    assert not waits.done()
    assert eventually(lambda: caplog.text.count("still waiting for a lock")) <= 2  # Another thread logs it.
    lockd_server.heal(lockd_client)
    lockd_server.advance(10)
    lockd_server.until_waiting("a")
    holder.release()
    assert waits.result(TIMEOUT_S)
    assert (len(lockd_server.holders("a")), lockd_server.waiters("a")) == (1, ())


@pytest.mark.anyio
async def test_waiting_async_acquire_gets_the_lock_after_a_network_outage(lockd_server, holder):
    async with lockd_server.async_client() as client:
        lock = client.lock("a", ttl=20, reentrant=True)
        waits = asyncio.ensure_future(lock.acquire(timeout=HOUR))
        await asyncio.to_thread(partition_once_queued, lockd_server, client)
        await asyncio.to_thread(lockd_server.advance, 40)
        holder.release()
        await asyncio.to_thread(lockd_server.heal, client)
        await asyncio.to_thread(lockd_server.advance, 10)
        assert await waits


@pytest.mark.parametrize("reentrant", [False, True])
def test_acquire_started_during_a_network_outage_gets_the_lock_afterwards(
    lockd_server, lockd_client, in_thread, reentrant
):
    lockd_client.is_locked("a")
    lockd_server.partition(lockd_client)
    lock = lockd_client.lock("a", reentrant=reentrant)
    waits = in_thread(lock.acquire, timeout=HOUR)
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(30)
    lockd_server.heal(lockd_client)
    lockd_server.advance(10)
    assert waits.result(TIMEOUT_S)


def test_client_that_never_reached_a_node_fails_after_its_timeout(lockd_server, lockd_client, in_thread):
    lockd_server.partition(lockd_client)
    waits = in_thread(lockd_client.lock("a").acquire, timeout=HOUR)
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(11)
    assert isinstance(waits.exception(TIMEOUT_S), Unavailable)


def test_default_acquire_that_never_reaches_the_lock_queue_fails_after_the_client_timeout(
    lockd_server, lockd_client, in_thread
):
    lockd_client.is_locked("a")
    lockd_server.partition(lockd_client)
    waits = in_thread(lockd_client.lock("a").acquire)
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(11)
    assert isinstance(waits.exception(TIMEOUT_S), OutcomeUnknown)


def test_acquire_raises_outcome_unknown_if_a_network_outage_outlasts_its_timeout(
    lockd_server, lockd_client, holder, in_thread
):
    waits = in_thread(lockd_client.lock("a").acquire, timeout=30)
    partition_once_queued(lockd_server, lockd_client)
    lockd_server.advance(29)
    assert not waits.done()
    lockd_server.advance(5)
    assert isinstance(waits.exception(TIMEOUT_S), OutcomeUnknown)


def test_acquire_times_out_on_time_even_if_an_outage_delayed_its_request(lockd_server, lockd_client, holder, in_thread):
    lockd_client.is_locked("a")
    lockd_server.advance(61)  # The client must fetch the cluster time again before it sends the request.
    lockd_server.partition(lockd_client)
    waits = in_thread(lockd_client.lock("a").acquire, timeout=60)
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(20)
    lockd_server.heal(lockd_client)
    lockd_server.advance(43)
    assert waits.result(TIMEOUT_S) is False
    assert lockd_server.waiters("a") == ()


def test_wait_raises_session_lost_when_its_session_expires_in_an_outage(lockd_server, lockd_client, holder, in_thread):
    with lockd_client.open_session(ttl=20) as session:
        waits = in_thread(lockd_client.lock("a", session=session).acquire, timeout=HOUR)
        partition_once_queued(lockd_server, lockd_client)
        lockd_server.advance(21)
        assert isinstance(waits.exception(TIMEOUT_S), SessionLost)
