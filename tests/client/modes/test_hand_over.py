"""Tests `detach()` and `take_over()` against a real node, including calls with an unknown outcome."""

import asyncio

import pytest

from lockd_client import HoldBusy, InvalidArgument, LockLost, NotOwned, OutcomeUnknown, Slots, Tree
from tests.client.modes.faults import Faults, renew_now
from tests.support.eventually import TIMEOUT_S, async_eventually, eventually


def ticket_of(client, ttl=600):
    with client.lock("a") as lock:
        return lock.detach(ttl)


@pytest.mark.slow
def test_lock_set_is_handed_over_to_one_receiver_ahead_of_any_waiter(lockd_server, client, other, in_thread):
    with client.lock_all(["a", Tree("b/", shared=True), Slots("gpu", slots=4, take=2)], reason="export") as giver:
        waiting = in_thread(other.lock("a").acquire)
        lockd_server.until_waiting("a")
        first, ticket = giver.token, giver.detach(600)
        assert (giver.owned, giver.token, giver.slots, giver.lost.is_set()) == (False, 0, (), False)
        with pytest.raises(NotOwned, match="detached"):
            giver.check()
    lockd_server.advance(599)
    assert [(each.token, each.reason, each.agent) for each in lockd_server.holders("a")] == [(ticket, "export", "")]

    receiver = other.take_over(ticket, owner="worker")
    assert receiver.names == ()
    with receiver:
        assert first < ticket < receiver.token
        assert (sorted(receiver.names), receiver.slots) == ([("a", False), ("b/", True), ("gpu", True)], (0, 1))
        with pytest.raises(LockLost, match="has already been used or has expired") as raised:
            client.take_over(ticket).acquire()
        assert raised.value.reason == "INVALID_TICKET"
        assert receiver.upgrade()
        lockd_server.advance(100)
        assert [(each.owner, each.tree) for each in lockd_server.holders("b/c")] == [("worker", "b/")]
        assert not waiting.done()
    assert waiting.result(TIMEOUT_S)


def test_unused_lock_handover_ticket_expires_and_frees_the_lock(lockd_server, client):
    ticket = ticket_of(client, ttl=60)
    lockd_server.advance(60)
    assert not client.is_locked("a")
    with pytest.raises(LockLost):
        client.take_over(ticket).acquire()


@pytest.mark.slow
def test_taken_over_lock_expires_after_the_ttl_set_by_its_new_holder(lockd_server, client, other):
    lock = other.take_over(ticket_of(client), ttl=10)
    lock.acquire()
    assert 9 < lock.remaining() < 10
    lockd_server.partition(other)
    lockd_server.advance(lock.remaining())
    assert (lock.lost.is_set(), client.is_locked("a")) == (True, True)
    lockd_server.advance(1)
    assert not client.is_locked("a")


@pytest.mark.slow
def test_lock_can_be_handed_over_from_one_client_session_to_another(client, other):
    with client.open_session() as session, client.lock("a", session=session) as lock:
        ticket = lock.detach(60)
    with other.open_session() as session:
        assert other.take_over(ticket, session=session).acquire()
        assert [holder.session_id for holder in other.holders("a")] == [session.id]
    assert not client.is_locked("a")


def test_lock_object_can_be_acquired_again_after_detach_and_release(client):
    lock = client.lock("a")
    lock.acquire()
    ticket = lock.detach(60)
    with pytest.raises(NotOwned):
        lock.detach(60)
    lock.release()
    with pytest.raises(NotOwned):
        lock.release()
    assert client.unlock(ticket)
    with lock:
        assert lock.token > ticket


@pytest.mark.slow
def test_lock_stays_held_if_detaching_it_for_another_process_is_rejected(lockd_server, client):
    with client.lock("a", reentrant=True) as lock:
        for options in ({"ttl": 0}, {"ttl": 10**9}, {"ttl": 60, "heir": 1}):
            with pytest.raises(InvalidArgument, match=f"^{list(options)[-1]} "):
                lock.detach(**options)
        with client.lock("a", reentrant=True), pytest.raises(HoldBusy):
            lock.detach(60)
        lockd_server.advance(100)
        assert client.check_token("a", lock.token)
    assert not client.is_locked("a")


def test_lock_is_not_reported_lost_if_it_is_renewed_while_being_handed_over(client, in_thread):
    faults = Faults(client)
    with client.lock("a") as lock:
        faults.withholding.add("take_over")
        detaching = in_thread(lock.detach, 60)
        eventually(lambda: faults.responses("take_over"))
        renew_now(lock)
        eventually(lambda: faults.responses("renew"))
        faults.deliver()
        assert client.check_token("a", detaching.result(TIMEOUT_S))
        assert not lock.lost.is_set()


@pytest.mark.parametrize("fault", ["failing", "dropping"])
def test_lock_is_reported_lost_and_released_if_the_client_cannot_tell_whether_detach_succeeded(
    lockd_server, client, fault
):
    faults = Faults(client)
    with client.lock("a", ttl=0) as lock:
        getattr(faults, fault).add("take_over")
        with pytest.raises(OutcomeUnknown):
            lock.detach(600)
        assert (lock.owned, lock.lost.is_set()) == (False, True)
    lockd_server.advance(0)
    assert (client.is_locked("a"), len(faults.responses("unlock"))) == (False, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "is_still_valid"), [("failing", False), ("dropping", True)])
def test_lock_takeover_with_an_unknown_outcome_leaves_the_receiver_without_the_lock(
    lockd_server, client, other, fault, is_still_valid
):
    ticket, faults = ticket_of(client), Faults(other)
    getattr(faults, fault).add("take_over")
    lock = other.take_over(ticket)
    with pytest.raises(OutcomeUnknown):
        lock.acquire()
    lockd_server.advance(0)
    assert (lock.owned, [holder.token for holder in client.holders("a")]) == (False, [ticket] * is_still_valid)


@pytest.mark.slow
@pytest.mark.parametrize("has_response", [False, True])
@pytest.mark.parametrize("call", ["detach", "take_over"])
def test_asyncio_task_cancelled_during_a_lock_handover_leaves_the_lock_free(
    lockd_server, lockd_async_client, call, has_response
):
    async def test():
        faults = Faults(lockd_async_client)
        async with lockd_async_client.lock("a") as lock:
            receiver = lockd_async_client.take_over(await lock.detach(600)) if call == "take_over" else None
            faults.results.clear()
            faults.withholding.add("take_over")
            task = asyncio.create_task(receiver.acquire() if receiver else lock.detach(600))
            await async_eventually(lambda: faults.responses("take_over"))
            task.cancel()
            if has_response:  # It arrives before the task runs again.
                faults.deliver()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert not (receiver or lock).owned
        await lockd_server.advance_async(0)
        assert not await lockd_async_client.is_locked("a")

    asyncio.run(test())
