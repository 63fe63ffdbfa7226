"""Tests upgrades, downgrades and other conversions against a real node, including those with an unknown outcome."""

import asyncio

import grpc
import pytest

from lockd_client import (
    ClientClosed,
    HoldBusy,
    InvalidArgument,
    LockLost,
    Mode,
    NotOwned,
    Outcome,
    OutcomeUnknown,
    Slots,
    TooFewSlots,
    Tree,
    UpgradeRefused,
)
from lockd_client._core.lock_items import common_items
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
from tests.client.modes.faults import WITHIN_S, Faults, renew_now
from tests.support.eventually import async_eventually, eventually


def held(server, name):
    return [(holder.token, holder.mode) for holder in server.holders(name)]


@pytest.mark.parametrize("lease", ["own", "none", "session", "reentrant"])
def test_a_lock_is_upgraded_renewed_downgraded_and_released(lockd_server, client, lease):
    options = {"none": {"ttl": 0}, "session": {"session": client.open_session()}, "reentrant": {"reentrant": True}}
    with client.lock("a", shared=True, **options.get(lease, {})) as lock:
        first = lock.token
        assert lock.upgrade()
        second = lock.token
        lockd_server.advance(100)
        assert (held(lockd_server, "a"), lock.names) == ([(second, Mode.EXCLUSIVE)], (("a", False),))
        lock.downgrade()
        third = lock.token
        lockd_server.advance(100)
        assert (held(lockd_server, "a"), lock.names) == ([(third, Mode.SHARED)], (("a", True),))
    assert first < second < third
    assert [(entry.replaces, entry.token, entry.replaced_by) for entry in client.history("a").entries] == [
        (second, third, 0),
        (first, second, third),
        (0, first, second),
    ]
    assert not client.is_locked("a")


def test_an_upgrade_beside_another_reader_changes_nothing(client, other):
    with client.lock("a", shared=True) as lock, other.lock("a", shared=True):
        token = lock.token
        assert lock.upgrade() is False
        assert (lock.token, lock.names) == (token, (("a", True),))


def test_a_conversion_does_not_move_the_deadline(lockd_server, client):
    lock = client.lock("a", ttl=30, auto_renew=False)
    lock.acquire()
    lockd_server.advance(20)
    remaining = lock.remaining()
    lock.downgrade()
    assert lock.remaining() == remaining
    lockd_server.advance(remaining)
    assert (lock.owned, len(lockd_server.holders("a"))) == (False, 1)


def test_names_and_slots_are_exchanged_and_the_object_returns_to_its_own(client, other):
    blocker = other.semaphore("gpu", slots=4)
    blocker.acquire()
    with client.lock_all(["a", Slots("gpu", slots=4)]) as lock:
        blocker.release()
        assert lock.convert([Tree("b/"), Slots("gpu", slots=4, take=2)])
        assert (sorted(lock.slots), client.is_locked("a"), client.is_locked("b/c")) == ([0, 1], False, True)
        lock.downgrade()
        assert (lock.names, sorted(lock.slots)) == ((("b/", True), ("gpu", True)), [0, 1])
        with pytest.raises(TooFewSlots):
            lock.convert([Slots("no size")])
        lock.check()
    with lock:
        assert (lock.names, lock.slots) == ((("a", False), ("gpu", True)), (0,))


def test_what_cannot_be_converted(lockd_server, client):
    lock = client.lock("a", shared=True, reentrant=True)
    with pytest.raises(NotOwned):
        lock.upgrade()
    with lock:
        for inner in (lock, client.lock("a", shared=True, reentrant=True)):
            with inner, pytest.raises(HoldBusy, match="more than once"):
                lock.upgrade()
        with pytest.raises(InvalidArgument, match="re-entrant"):
            lock.convert(["b"])
        assert lock.upgrade()
        with lock:
            assert [(holder.token, holder.count) for holder in lockd_server.holders("a")] == [(lock.token, 2)]
    with client.lock("a", reentrant=True) as lock:
        lock.downgrade()
        with pytest.raises(UpgradeRefused):
            lock.acquire()
    with client.semaphore("gpu", slots=2) as lock, pytest.raises(InvalidArgument, match="semaphore"):
        lock.upgrade()


@pytest.mark.parametrize("reentrant", [False, True])
def test_converting_a_broken_lock_reports_the_loss(client, reentrant):
    lock = client.lock("a", shared=True, reentrant=reentrant)
    lock.acquire()
    client.break_hold(lock.token, reason="test")
    with pytest.raises(LockLost):
        lock.upgrade()
    assert lock.lost.is_set()


def test_a_hold_is_converted_by_its_token(client):
    token = client.try_lock("a", ttl=30).token
    answer = client.convert(token, [Slots("gpu", slots=2)])
    assert answer.held_slots == {"gpu": (0,)}
    assert client.convert(token, ["a"]).outcome is Outcome.NOT_HELD
    assert client.unlock(answer.token)


# ---- lost responses


def rejected_renewal(lock, faults):
    """Renews the lock, and waits until the client has handled the node's rejection."""
    renew_now(lock)
    eventually(lambda: faults.responses("renew") and not lock._holding.lease.is_renewing, WITHIN_S)
    assert faults.responses("renew")[0].outcome == lockd_pb2.NOT_HELD


def test_a_rejected_renewal_is_no_loss_while_the_response_is_on_its_way(lockd_server, client, in_thread):
    faults = Faults(client)
    with client.lock("a", shared=True) as lock:
        faults.withholding.add("convert")
        upgrading = in_thread(lock.upgrade)
        eventually(lambda: faults.responses("convert"), WITHIN_S)
        rejected_renewal(lock, faults)
        assert (lock.owned, lock.names) == (True, (("a", True),))
        with pytest.raises(HoldBusy, match="Another call"):
            lock.downgrade()
        faults.deliver()
        assert upgrading.result(WITHIN_S)
        lockd_server.advance(0)
        assert [response.outcome for response in faults.responses("renew")][1:] == [lockd_pb2.RENEWED]


def test_a_rejection_of_the_old_token_that_arrives_after_the_conversion_is_no_loss(lockd_server, client, in_thread):
    faults = Faults(client)
    with client.lock("a", shared=True) as lock:
        faults.withholding.update({"convert", "renew"})
        upgrading = in_thread(lock.upgrade)
        eventually(lambda: faults.responses("convert"), WITHIN_S)
        renew_now(lock)
        eventually(lambda: faults.responses("renew"), WITHIN_S)
        faults.deliver("convert")
        assert upgrading.result(WITHIN_S)
        faults.deliver()
        lockd_server.advance(100)
        assert lock.owned


def test_a_real_loss_during_a_conversion_is_noticed_once_that_is_settled(lockd_server, client):
    faults = Faults(client)
    lock = client.lock("a", shared=True)
    lock.acquire()
    faults.dropping.add("convert")
    faults.withholding.add("cancel")
    with pytest.raises(OutcomeUnknown):
        lock.upgrade()
    client.break_hold(lock.token, reason="test")
    rejected_renewal(lock, faults)
    faults.deliver()
    lockd_server.advance(0)
    assert lock.lost.is_set()


def test_after_an_unknown_downgrade_the_lock_counts_as_shared_and_learns_its_token(lockd_server, client):
    faults = Faults(client)
    with client.lock("a") as lock:
        faults.failing.add("convert")
        faults.withholding.add("cancel")
        with pytest.raises(OutcomeUnknown):
            lock.downgrade()
        rejected_renewal(lock, faults)
        assert (lock.owned, lock.names) == (True, (("a", True),))
        faults.deliver()
        lockd_server.advance(100)
        assert held(lockd_server, "a") == [(lock.token, Mode.SHARED)]
    assert not client.is_locked("a")


def test_a_conversion_that_arrives_after_it_was_given_up_has_no_effect(lockd_server, client):
    faults = Faults(client)
    with client.lock("a") as lock:
        token = lock.token
        faults.dropping.add("convert")
        with pytest.raises(OutcomeUnknown):
            lock.downgrade()
        lockd_server.advance(0)
        with grpc.insecure_channel(lockd_server.endpoint, options=[("grpc.enable_http_proxy", 0)]) as channel:
            late = lockd_pb2_grpc.LockServiceStub(channel).Convert(faults.dropped[0].convert, timeout=WITHIN_S)
        assert late.outcome == lockd_pb2.CANCELLED
        assert (lock.token, lock.names, held(lockd_server, "a")) == (token, (("a", False),), [(token, Mode.EXCLUSIVE)])


def test_an_unknown_conversion_claims_no_lock_or_slot_that_may_be_gone(lockd_server, client):
    faults = Faults(client)
    with client.lock_all(["a", Slots("gpu", slots=4, take=3)]) as lock:
        for target, names in ([Slots("gpu", slots=4)], (("gpu", True),)), (["b"], ()):
            faults.failing.add("convert")
            faults.withholding.add("cancel")
            with pytest.raises(OutcomeUnknown):
                lock.convert(target)
            assert (lock.names, lock.slots, lock.owned) == (names, (), bool(names))
            if not names:
                with pytest.raises(OutcomeUnknown):
                    lock.check()
            faults.deliver()
            lockd_server.advance(0)
            (holder,) = client.list()
            assert (lock.token, lock.names[0][0], lock.slots) == (holder.token, holder.name, holder.held_slots)
            lock.check()


@pytest.mark.parametrize("fault", ["failing", "dropping"])
@pytest.mark.parametrize("then", ["release", "upgrade", "detach"])
def test_the_next_call_first_finds_out_which_token_counts(lockd_server, client, fault, then):
    faults = Faults(client)
    with client.lock("a", shared=True, ttl=0) as lock:
        getattr(faults, fault).add("convert")
        faults.withholding.add("cancel")
        with pytest.raises(OutcomeUnknown):
            lock.upgrade()
        eventually(lambda: faults.responses("cancel"), WITHIN_S)
        faults.withholding.clear()  # The response to the background Cancel stays withheld.
        if then == "upgrade":
            assert lock.upgrade()
        elif then == "detach":
            assert client.unlock(lock.detach(60))
    assert not client.is_locked("a")
    faults.deliver()
    lockd_server.advance(0)
    assert len(faults.responses("unlock")) == 1


@pytest.mark.parametrize("fault", ["failing", "dropping"])
@pytest.mark.parametrize("reentrant", [False, True])
def test_a_release_that_cannot_find_out_is_finished_in_the_background(lockd_server, client, fault, reentrant):
    faults = Faults(client)
    lock = client.lock("a", shared=True, reentrant=reentrant)
    lock.acquire()
    getattr(faults, fault).add("convert")
    faults.withholding.add("cancel")
    with pytest.raises(OutcomeUnknown):
        lock.upgrade()
    eventually(lambda: faults.responses("cancel"), WITHIN_S)
    faults.failing.add("cancel")
    with pytest.raises(OutcomeUnknown):
        lock.release()
    assert not lock.owned
    faults.deliver()
    lockd_server.advance(0)
    assert not client.is_locked("a")
    assert lock.acquire(blocking=False)


def test_a_release_during_a_conversion_releases_the_new_token(lockd_server, client, in_thread):
    faults = Faults(client)
    with client.lock("a", shared=True, ttl=0) as lock:
        faults.withholding.add("convert")
        upgrading = in_thread(lock.upgrade)
        eventually(lambda: faults.responses("convert"), WITHIN_S)
    faults.deliver()
    with pytest.raises(NotOwned):
        upgrading.result(WITHIN_S)
    lockd_server.advance(0)
    assert (lock.token, client.is_locked("a")) == (0, False)


def test_the_lock_is_lost_if_its_token_cannot_be_found_out(lockd_server, client):
    faults = Faults(client)
    lock = client.lock("a")
    lock.acquire()
    faults.failing.update({"convert", "cancel"})
    with pytest.raises(OutcomeUnknown):
        lock.downgrade()
    assert lock.lost.wait(WITHIN_S)


def test_closing_the_client_during_a_conversion_loses_the_lock(client, in_thread):
    faults = Faults(client)
    lock = client.lock("a")
    lock.acquire()
    faults.withholding.add("convert")
    downgrading = in_thread(lock.downgrade)
    eventually(lambda: faults.responses("convert"), WITHIN_S)
    client.close()
    with pytest.raises(ClientClosed):
        downgrading.result(WITHIN_S)
    assert not lock.owned


@pytest.mark.parametrize("partition_s", [15, 45])
def test_a_partition_during_a_conversion_costs_the_lock_only_after_its_ttl(
    lockd_server, client, in_thread, partition_s
):
    faults = Faults(client)
    lock = client.lock("a", shared=True, ttl=40)
    lock.acquire()
    faults.withholding.add("convert")
    upgrading = in_thread(lock.upgrade)
    eventually(lambda: faults.responses("convert"), WITHIN_S)
    lockd_server.partition(client)
    lockd_server.advance(partition_s)
    with pytest.raises(OutcomeUnknown):
        upgrading.result(WITHIN_S)
    lockd_server.heal(client)
    lockd_server.advance(100)
    assert lock.owned == (partition_s < 40)
    assert held(lockd_server, "a") == [(lock.token, Mode.EXCLUSIVE)] * lock.owned


@pytest.mark.parametrize("has_response", [False, True])
def test_a_cancelled_task_keeps_its_lock_under_the_new_token(lockd_server, lockd_async_client, has_response):
    async def test():
        faults = Faults(lockd_async_client)
        async with lockd_async_client.lock("a", shared=True) as lock:
            faults.withholding.add("convert")
            upgrading = asyncio.create_task(lock.upgrade())
            await async_eventually(lambda: faults.responses("convert"), WITHIN_S)
            upgrading.cancel()
            if has_response:  # It arrives before the task runs again.
                faults.deliver()
            with pytest.raises(asyncio.CancelledError):
                await upgrading
            await lockd_server.advance_async(100)
            assert (held(lockd_server, "a"), lock.names) == ([(lock.token, Mode.EXCLUSIVE)], (("a", False),))
        assert not await lockd_async_client.is_locked("a")

    asyncio.run(test())


@pytest.mark.parametrize(
    ("before", "after", "common"),
    [
        ([("a", True)], [("a", False)], [("a", True)]),
        ([("a", False)], [("a", True)], [("a", True)]),
        ([("a", False), ("b", False)], [("b", False), ("c", False)], [("b", False)]),
        ([Tree("a/")], [("a/b", False), ("ab", False)], [("a/b", False)]),
        ([("a/", False)], [Tree("a/")], [("a/", False)]),
        ([Tree("a/b/", shared=True)], [Tree("a/")], [Tree("a/b/", shared=True)]),
        ([Slots("a", 4, 3)], [Slots("a", 4, 1)], [Slots("a", 4, 1)]),
        ([Slots("a", 4)], [("a", True)], []),
    ],
)
def test_what_is_held_whether_or_not_a_conversion_took_effect(before, after, common):
    assert list(common_items(tuple(before), tuple(after))) == common
