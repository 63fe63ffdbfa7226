"""Checks when the transport writes a call, and how it handles the end of a stream, a fault and an interruption."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import AsyncLockdClient, LockdClient, Unavailable
from lockd_client._rpc.channel_pool import Rpc
from lockd_client._runtime import poller
from lockd_client._runtime.process import monotonic
from lockd_client._transport import SLEEP_MAX_S
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.interrupting import Interrupted, handling, interrupt


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def client(node):
    with LockdClient(node.endpoint) as client:
        client.is_locked("a")
        yield client


def release_in_another_thread(lock):
    """Releases a lock without waiting. In a thread that has the poller's turn, this would count as a finalizer."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.release, wait=False).result(TIMEOUT_S)


async def test_call_that_a_full_stream_never_took_fails_as_not_sent(node, client_clock, monkeypatch):
    async with AsyncLockdClient(node.endpoint, timeout=0.05) as client:
        await client.is_locked("a")
        monkeypatch.setattr(Rpc, "is_writable", False)
        call = asyncio.ensure_future(client.try_lock("a", ttl=0))
        await asyncio.sleep(0)
        client_clock.advance(LONG_TTL_S)
        with pytest.raises(Unavailable) as raised:
            await call
    assert not raised.value.release_failed
    assert not node.calls(lockd_pb2.LockRequest)


def test_call_is_written_as_soon_as_a_full_stream_has_room(client_clock, node, client, monkeypatch):
    lock = client.lock("a", ttl=LONG_TTL_S)
    lock.acquire()
    [stream] = client._transport._streams.values()
    with poller.current().turn:
        with monkeypatch.context() as patch:
            patch.setattr(Rpc, "is_writable", False)
            release_in_another_thread(lock)
            poller.current().poll()
        with stream.mutex:
            stream.call.on_change()
        eventually(lambda: not node.holds)


def test_stream_that_the_node_ends_without_an_error_is_given_up_at_once(client_clock, node, client):
    [link] = client._transport._streams
    [results] = node.open_streams
    results.put(None)
    eventually(lambda: link not in client._transport._streams)


def test_release_that_nobody_waits_for_is_sent_at_the_next_poll(client_clock, node, client):
    lock = client.lock("a", ttl=LONG_TTL_S)
    lock.acquire()
    with poller.current().turn:
        release_in_another_thread(lock)
        poller.current().poll()
        eventually(lambda: not node.holds)


@pytest.mark.slow
def test_release_that_nobody_waits_for_is_sent_although_the_poller_has_stopped(node):
    script = """
        from lockd_client import LockdClient
        from lockd_client._runtime import poller
        client = LockdClient(timeout=3600)
        lock = client.lock("a", ttl=0)
        lock.acquire()
        with client._transport.mutex:
            client._transport._disconnect()
        poller.current().is_stopped.wait()
        lock.release(wait=False)
    """
    run(script, node)
    assert not node.holds


def test_holder_is_told_of_a_loss_if_a_fault_stops_the_renewals(client, monkeypatch):
    def fail():
        raise ZeroDivisionError

    lock, transport = client.lock("a", ttl=LONG_TTL_S), client._transport
    lock.acquire()
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    with poller.current().turn, monkeypatch.context() as patch:
        patch.setattr(transport, "_run_timers", fail)
        transport._job.run_soon()
        poller.current().poll()
        assert lock.lost.is_set()


async def test_asyncio_call_raises_while_its_thread_is_updating_the_clients_state(node):
    async with AsyncLockdClient(node.endpoint) as client:
        await client.is_locked("a")
        with client._transport.locked_engine(), pytest.raises(RuntimeError, match="while it was updating its state"):
            await client.is_locked("a")


async def test_signal_while_a_task_submits_a_request_leaves_no_lock_behind(node, monkeypatch):
    async with AsyncLockdClient(node.endpoint) as client:
        await client.is_locked("a")
        engine = client._transport.engine
        submit = engine.submit

        def submit_and_interrupt(*arguments):
            monkeypatch.setattr(engine, "submit", submit)
            operation = submit(*arguments)
            interrupt()
            return operation

        monkeypatch.setattr(engine, "submit", submit_and_interrupt)
        with handling(), pytest.raises(Interrupted):
            await client.lock("a", ttl=0).acquire()
        await client.is_locked("a")  # The node has now seen the request, if it was sent.
        eventually(lambda: not node.holds)


def test_client_that_holds_a_lock_looks_at_the_clock_often_enough_to_notice_a_suspension(client_clock, client):
    """Timers stop while the machine is suspended, but leases do not."""
    transport = client._transport
    with client.lock("a", ttl=3600), transport.mutex:
        client_clock.advance(60)  # The timers of the request are now over, and only the renewal is left.
        transport._run_timers()
        transport._job.cancel()
        transport._reset_timer()
        assert transport._job.due <= monotonic() + SLEEP_MAX_S


async def test_task_stops_waiting_for_releases_as_soon_as_they_have_finished(node):
    async with AsyncLockdClient(node.endpoint) as client:
        lock, transport = client.lock("a", ttl=LONG_TTL_S), client._transport
        await lock.acquire()
        with poller.current().turn:  # Only this loop can read the response.
            await lock.release(wait=False)
            waiting = transport._wait_while(lambda: bool(transport.engine.releases), 3600)
            await asyncio.wait_for(waiting, TIMEOUT_S)
        assert not node.holds


@pytest.mark.slow
def test_forked_child_can_use_an_asyncio_client_that_another_thread_was_moving_to_its_loop(node):
    script = """
        import asyncio, os, threading
        from lockd_client import AsyncLockdClient
        client, is_held = AsyncLockdClient(), threading.Event()

        def stay_inside():
            with client._transport._loop_mutex:
                is_held.set()
                threading.Event().wait()

        threading.Thread(target=stay_inside, daemon=True).start()
        is_held.wait()
        if os.fork() == 0:
            print(asyncio.run(client.is_locked("a")), flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(script, node) == "False\n"


@pytest.mark.slow
def test_forked_child_does_not_wake_its_parents_event_loop(node):
    """Finalizing the client's asynchronous generators would write to a socket that the two processes share."""
    script = """
        import asyncio, os
        from lockd_client import AsyncLockdClient
        client, loop, wakers = AsyncLockdClient(), asyncio.new_event_loop(), []
        loop.run_until_complete(client.status())
        loop.call_soon_threadsafe = lambda *_, **__: wakers.append(os.getpid())
        if os.fork() == 0:
            asyncio.run(client.status())
            print(os.getpid() in wakers, flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(script, node) == "False\n"
