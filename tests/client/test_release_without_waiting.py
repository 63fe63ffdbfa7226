"""Tests `release(wait=False)` and `wait_for_release=False` in both clients."""

import asyncio

import grpc
import pytest

from lockd_client import AsyncLockdClient, InvalidArgument, LockdClient, LockLost, NotOwned, OutcomeUnknown, Unavailable
from lockd_client._engine import releases
from lockd_client._runtime import poller
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.client.programs import run
from tests.support.eventually import async_eventually, eventually

BREAK_STREAM = Fail(grpc.StatusCode.UNAVAILABLE)


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def client(node, stall_free_clock):
    with LockdClient(node.endpoint) as client:
        yield client


@pytest.fixture
async def async_client(node, stall_free_clock):
    async with AsyncLockdClient(node.endpoint) as client:
        yield client


def test_release_returns_before_the_node_responds(node, client):
    lock = client.lock("a")
    lock.acquire()
    node.before.append(node.hang)
    lock.release(wait=False)
    assert (lock.owned, list(node.holds)) == (False, ["a"])
    with pytest.raises(NotOwned):
        lock.release(wait=False)
    node.before.clear()
    eventually(lambda: node.resume() or not node.holds)


async def test_block_with_the_option_ends_before_the_node_responds(node, async_client):
    with poller.current().turn:  # Otherwise the client's thread sends the release if this one stalls.
        async with async_client.lock("a", wait_for_release=False) as lock:
            pass
        assert (lock.owned, node.calls(lockd_pb2.UnlockRequest)) == (False, [])
    assert not await async_client.is_locked("a")


async def test_release_shares_a_message_with_the_next_request(node, async_client):
    with poller.current().turn:  # Only this thread's event loop can poll.
        for _ in range(3):
            async with async_client.lock("a", wait=0, wait_for_release=False):
                pass
    kinds = [[each.WhichOneof("what") for each in message.operations] for message in node.messages]
    assert [each for each in kinds if "lock" in each] == [["lock"], ["unlock", "lock"], ["unlock", "lock"]]


async def test_explicit_wait_overrides_the_option(node, async_client):
    lock = async_client.lock_all(["a", "b"], wait_for_release=False)
    await lock.acquire()
    await lock.release(wait=True)
    assert not node.holds


@pytest.mark.parametrize("step", [BREAK_STREAM, Fail(grpc.StatusCode.UNAVAILABLE, "NO_LEADER")])
def test_later_calls_see_the_lock_as_released_although_the_release_failed_at_first(node, client, step):
    lock = client.lock("a", wait=0, wait_for_release=False)
    with lock:
        node.before.append(step)
    with lock:
        node.before.append(step)
    assert not client.is_locked("a")


def test_release_of_a_lock_that_is_known_to_be_lost_raises_lock_lost(node, client_clock):
    with LockdClient(node.endpoint) as client:
        lock = client.lock("a", ttl=30, auto_renew=False)
        lock.acquire()
        client_clock.advance(31)
        with pytest.raises(LockLost):
            lock.release(wait=False)


def test_release_of_a_lock_that_was_lost_unnoticed_is_logged(node, client, caplog):
    with client.lock("a", wait_for_release=False) as lock:
        node.lose(lock.token)
    eventually(lambda: "the lock 'a' was no longer held when its release arrived" in caplog.text)


@pytest.mark.slow
def test_release_waits_if_too_many_are_outstanding(node, monkeypatch, caplog):
    monkeypatch.setattr(releases, "RELEASES_MAX", 2)
    with LockdClient(node.endpoint) as client:
        locks = [client.lock(name) for name in "abc"]
        assert all(lock.acquire() for lock in locks)
        node.before.append(node.hang)
        locks[0].release(wait=False)
        locks[1].release(wait=False)
        node.before.extend([node.hang] * 100)
        client._transport.engine.timeout = 0.01
        with pytest.raises((OutcomeUnknown, Unavailable)):
            locks[2].release(wait=False)
    eventually(lambda: caplog.text.count("the client was closed before the release of the lock") == 2)


def test_closing_the_client_waits_for_the_release(node, client):
    with client.lock("a", wait_for_release=False):
        node.before.extend([BREAK_STREAM] * 2)
    client.close()
    assert not node.holds


async def test_closing_the_asyncio_client_waits_for_the_release(node, async_client):
    async with async_client.lock("a", wait_for_release=False):
        node.before.extend([BREAK_STREAM] * 2)
    await async_client.close()
    assert not node.holds


def test_end_of_each_event_loop_waits_for_the_release(node, stall_free_clock):
    client = AsyncLockdClient(node.endpoint)

    async def work():
        async with client.lock("a", wait_for_release=False):
            node.before.extend([BREAK_STREAM] * 2)

    for _ in range(2):  # The second loop is served by threads.
        asyncio.run(work())
        assert not node.holds
    asyncio.run(client.close())


@pytest.mark.slow
async def test_release_is_sent_while_the_event_loop_is_blocked(node):
    async with AsyncLockdClient(node.endpoint) as client:
        async with client.lock("a", ttl=0, wait_for_release=False):
            pass
        eventually(lambda: not node.holds)
        await async_eventually(lambda: not client._transport.engine.releases)


PROGRAMS = {
    "blocking": "work()",
    "forked process": "child = multiprocessing.get_context('fork').Process(target=work); child.start(); child.join()",
    "stopped loop in a forked process": (
        "child = multiprocessing.get_context('fork').Process("
        "target=lambda: asyncio.new_event_loop().run_until_complete(async_work())); child.start(); child.join()"
    ),
    "asyncio.run": "asyncio.run(async_work())",
    "stopped loop": "asyncio.new_event_loop().run_until_complete(async_work())",
}


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_normal_exit_waits_for_the_release(node, program):
    node.before.extend([lambda _: None, *[Fail(grpc.StatusCode.UNAVAILABLE, "NO_LEADER")] * 2])
    script = f"""
        import asyncio, multiprocessing
        from lockd_client import AsyncLockdClient, LockdClient

        client, async_client = LockdClient(timeout=60), AsyncLockdClient(timeout=60)

        def work():
            with client.lock("a", wait_for_release=False):
                pass

        async def async_work():
            async with async_client.lock("a", wait_for_release=False):
                pass

        {PROGRAMS[program]}
    """
    run(script, node)
    assert (len(node.calls(lockd_pb2.UnlockRequest)), node.holds) == (3, {})


def test_option_is_refused_with_at_least(client):
    with pytest.raises(InvalidArgument, match="wait_for_release=False cannot be used with at_least"):
        client.lock("a", at_least=10, wait_for_release=False)


@pytest.mark.parametrize("wait", [0, 5, "no"])
def test_wait_that_is_not_a_bool_is_refused_and_the_lock_stays_held(client, wait):
    with client.lock("a") as lock:
        with pytest.raises(InvalidArgument, match="wait must be True or False"):
            lock.release(wait=wait)
        assert lock.owned


@pytest.mark.slow
def test_forked_child_that_closes_its_client_before_os_exit_leaves_no_lock(node):
    node.before.extend([lambda _: None, Fail(grpc.StatusCode.UNAVAILABLE, "NO_LEADER")])
    script = """
        import os
        from lockd_client import LockdClient

        client = LockdClient(timeout=60)
        if os.fork() == 0:
            with client.lock("a", wait_for_release=False):
                pass
            client.close()
            os._exit(0)
        os.wait()
    """
    run(script, node)
    assert (len(node.calls(lockd_pb2.UnlockRequest)), node.holds) == (2, {})
