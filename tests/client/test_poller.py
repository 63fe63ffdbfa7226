"""Checks who serves the clients' sockets and timers: one thread for the process, or an event loop in its place."""

import asyncio
import gc
import signal
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from typing import Any

import pytest

from lockd_client import AsyncLockdClient, ClientClosed, LockdClient, now
from lockd_client._async import polling
from lockd_client._runtime import poller
from lockd_client._runtime.poller import Job
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import PATCH, run
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, async_eventually, eventually
from tests.support.interrupting import Interrupted, handling


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


def renewals(node):
    return len(node.calls(lockd_pb2.RenewRequest))


def threads_of_clients():
    return [each.name for each in threading.enumerate() if each.name.startswith("lockd")]


def starved_thread():
    """Keeps the poller's thread from doing anything, as a task that yields often does. The caller's loop can poll."""
    return poller.current().turn


def test_clients_that_hold_and_watch_locks_share_one_thread(node):
    with ExitStack() as stack:
        for number in range(4):
            client = stack.enter_context(LockdClient(node.endpoint))
            assert not stack.enter_context(client.lock(f"a{number}")).wanted.is_set()
        eventually(lambda: threads_of_clients() == ["lockd-client"])
    eventually(lambda: not threads_of_clients())


@pytest.mark.usefixtures("frequent_renewals")
async def test_event_loop_renews_a_lock_and_reconnects_while_the_thread_is_starved(node):
    with starved_thread():
        async with AsyncLockdClient(node.endpoint) as client, client.lock("a", ttl=LONG_TTL_S):
            await async_eventually(lambda: renewals(node) >= 2)
            node.break_streams()
            before = renewals(node)
            await async_eventually(lambda: renewals(node) >= before + 2)
    assert not node.holds


@pytest.mark.usefixtures("frequent_renewals")
async def test_thread_renews_a_lock_on_the_same_connection_while_the_event_loop_is_blocked(node):
    async with AsyncLockdClient(node.endpoint) as client, client.lock("a", ttl=LONG_TTL_S):
        eventually(lambda: renewals(node) >= 3)
    assert len(node.peers_of_streams) == 1


async def test_event_loop_runs_a_timer_that_another_thread_has_set_while_the_thread_is_starved(node):
    ran = list[None]()
    with starved_thread():
        async with AsyncLockdClient(node.endpoint) as client:
            await client.status()
            await asyncio.to_thread(Job(threading.RLock(), lambda: ran.append(None)).run_at, 0.0)
            await async_eventually(lambda: ran)


@pytest.mark.slow
def test_blocking_call_does_not_wait_for_an_event_loop_that_is_blocked(node):
    script = """
        import asyncio
        from lockd_client import AsyncLockdClient, LockdClient
        from lockd_client._runtime import poller
        poller.REST_S = 3600

        async def main():
            async with AsyncLockdClient() as client:
                while not poller.current()._rest._cond._waiters:
                    await client.status()
                print(LockdClient(timeout=3600).is_locked("a"))

        asyncio.run(main())
    """
    assert run(script, node) == "False\n"


def test_client_works_on_an_event_loop_that_cannot_watch_descriptors(node):
    """Windows' default loop is such a loop."""

    class Loop(asyncio.SelectorEventLoop):
        def add_reader(self, *_):  # type: ignore[override]  # It takes any arguments.
            raise NotImplementedError

    async def main():
        async with AsyncLockdClient(node.endpoint) as client, client.lock("a"):
            assert node.holds

    with closing(Loop()) as loop:
        loop.run_until_complete(main())


@pytest.mark.slow
def test_both_clients_work_on_a_system_that_has_only_select(node):
    script = """
        import asyncio, selectors
        selectors.DefaultSelector = selectors.SelectSelector
        from lockd_client import AsyncLockdClient, LockdClient

        async def main():
            async with AsyncLockdClient() as client, client.lock("a") as lock:
                print(lock.owned)

        for _ in range(3):
            with LockdClient() as client, client.lock("a") as lock:
                print(lock.owned)
            asyncio.run(main())
    """
    assert run(script, node, fresh=True).split() == ["True"] * 6


def waits_for_sockets(loop):
    return poller.current().descriptor in loop._selector.get_map()


@contextmanager
def stopped_loops(count):
    with ExitStack() as stack:
        yield [stack.enter_context(closing(asyncio.SelectorEventLoop())) for _ in range(count)]


def test_only_one_of_several_event_loops_at_work_waits_for_the_sockets(node, monkeypatch):
    """Each response would otherwise wake them all."""
    monkeypatch.setattr(polling._LoopPoller, "reader", None)
    monkeypatch.setattr(polling, "TICK_S", 3600)
    client = AsyncLockdClient(node.endpoint)
    with stopped_loops(3) as loops:
        for loop in loops:
            loop.run_until_complete(client.status())
        assert list(map(waits_for_sockets, loops)) == [True, False, False]
        loops[0].close()
        loops[1].run_until_complete(client.close())


def test_event_loop_takes_over_from_an_idle_one_which_then_stops_waiting_for_the_sockets(node, monkeypatch):
    monkeypatch.setattr(polling._LoopPoller, "reader", None)
    monkeypatch.setattr(polling, "TICK_S", 0.01)
    client = AsyncLockdClient(node.endpoint)
    with stopped_loops(2) as (idle, busy), starved_thread():
        idle.run_until_complete(client.status())
        while not waits_for_sockets(busy):
            busy.run_until_complete(client.status())
        idle.run_until_complete(async_eventually(lambda: not waits_for_sockets(idle)))
        assert waits_for_sockets(busy)
        busy.run_until_complete(client.close())


def test_event_loops_that_were_never_closed_do_not_all_keep_waiting_for_the_sockets(node, monkeypatch):
    """Linux lets only 500 do that. A later loop still gets its responses while the thread is starved."""
    monkeypatch.setattr(polling, "_callbacks", weakref.WeakSet())
    monkeypatch.setattr(polling, "WAITING_LOOPS_MAX", 2)
    monkeypatch.setattr(polling, "TICK_S", 0.01)
    client = AsyncLockdClient(node.endpoint)
    with stopped_loops(4) as loops, starved_thread():
        for loop in loops:
            monkeypatch.setattr(polling._LoopPoller, "reader", None)
            loop.run_until_complete(client.status())
        assert list(map(waits_for_sockets, loops)) == [True, True, False, False]
        loops[0].close()
        loops[-1].run_until_complete(client.status())
        assert waits_for_sockets(loops[-1])
        loops[-1].run_until_complete(client.close())


def test_event_loop_that_has_used_a_client_can_be_collected(node):
    async def main():
        await client.status()
        return weakref.ref(asyncio.get_running_loop())

    client = AsyncLockdClient(node.endpoint)
    first = asyncio.run(main())
    asyncio.run(main())
    client._transport._first_loop = None  # The client itself remembers its first loop and its latest.
    gc.collect()
    assert first() is None
    asyncio.run(client.close())


def test_signal_handler_does_not_interrupt_a_job_that_an_event_loop_runs(node):
    steps = []

    def work():
        signal.raise_signal(signal.SIGUSR1)
        steps.append("finished")

    async def main():
        async with AsyncLockdClient(node.endpoint) as client:
            await client.status()
            Job(threading.RLock(), work).run_at(0.0)
            await async_eventually(lambda: errors)

    errors = list[type]()
    with handling(), starved_thread(), closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
        loop.run_until_complete(main())
    assert steps == ["finished"]
    assert errors == [Interrupted]


async def test_finalizer_that_interrupts_an_event_loops_polling_gets_an_error_from_a_blocking_call(node):
    with LockdClient(node.endpoint) as client, starved_thread(), pytest.raises(RuntimeError, match="cannot wait"):
        client.status()


def test_job_that_fails_is_reported_and_does_not_stop_the_others(monkeypatch):
    reported, ran = [], threading.Event()

    def fail():
        raise ZeroDivisionError

    monkeypatch.setattr(threading, "excepthook", lambda fault: reported.append((fault.exc_type, fault.thread.name)))
    with starved_thread():
        Job(threading.RLock(), fail).run_at(0.0)
        Job(threading.RLock(), ran.set).run_at(1.0)
    assert ran.wait(TIMEOUT_S)
    eventually(lambda: reported == [(ZeroDivisionError, "lockd-callback")])  # The hook may log, and so block.


def test_job_whose_mutex_is_locked_runs_later_and_does_not_hold_up_the_others():
    mutex, delayed, other = threading.RLock(), threading.Event(), threading.Event()
    with mutex:
        Job(mutex, delayed.set).run_at(0.0)
        Job(threading.RLock(), other.set).run_at(1.0)
        assert other.wait(TIMEOUT_S)
        assert not delayed.is_set()
    assert delayed.wait(TIMEOUT_S)


@pytest.mark.slow
def test_first_call_raises_if_no_thread_can_be_started_and_a_later_one_works(node):
    script = """
        import threading
        from lockd_client import LockdClient

        def refuse(thread):
            raise RuntimeError("can't start new thread")

        client = LockdClient()
        start, threading.Thread.start = threading.Thread.start, refuse
        try:
            client.is_locked("a")
        except RuntimeError as error:
            print(error)
        threading.Thread.start = start
        print(client.is_locked("a"))
    """
    assert run(script, node).splitlines() == ["can't start new thread", "False"]


class EagerNode(FakeNode):
    def Watch(self, request, context):
        for revision in range(1, 4):
            yield lockd_pb2.WatchResponse(events=[lockd_pb2.Event(revision=revision)])
        self.hang(context)


@pytest.fixture
def eager_node():
    with EagerNode() as node:
        yield node


async def test_watch_with_a_backlog_lets_other_tasks_run(eager_node):
    async with AsyncLockdClient(eager_node.endpoint) as client:
        events: Any = client.watch(from_revision=1)
        await anext(events)
        call = events.ag_frame.f_locals["rpc"].call
        await async_eventually(lambda: call.responses)
        turns = list[None]()
        asyncio.get_running_loop().call_soon(turns.append, None)
        await anext(events)
        assert turns
        await events.aclose()


def test_closing_the_client_ends_a_watch_that_another_thread_is_waiting_for(node):
    with ThreadPoolExecutor(1) as pool:
        with LockdClient(node.endpoint) as client:
            waiting = pool.submit(next, client.watch())
            eventually(lambda: node.calls(lockd_pb2.WatchRequest))
        assert isinstance(waiting.exception(TIMEOUT_S), ClientClosed)


@pytest.mark.slow
def test_client_that_was_used_before_a_fork_works_in_a_child_that_gevent_patches(node):
    """That is what gunicorn's gevent worker does with --preload. Each greenlet must count as its own caller."""
    script = f"""
import os
from lockd_client import LockdClient
client = LockdClient()
client.status()
if os.fork() == 0:
    exec({PATCH["gevent"]!r})
    done = []

    def work(name):
        with client.lock(name) as lock:
            done.append(lock.agent)

    for name in "abc":
        spawn(work, name)
    while len(done) < 3:
        sleep(0.01)
    print(len(set(done)), flush=True)
    os._exit(0)
os.wait()
"""
    assert run(script, node) == "3\n"


@pytest.mark.slow
@pytest.mark.parametrize("library", PATCH)
def test_new_client_works_after_monkey_patching_although_an_earlier_one_was_used(node, library):
    script = f"""
import threading, time
from lockd_client import LockdClient
with LockdClient() as earlier:
    earlier.status()
while threading.active_count() > 1:
    time.sleep(0.01)
{PATCH[library]}
with LockdClient() as client, client.lock("a") as lock:
    print(lock.owned)
"""
    assert run(script, node) == "True\n"


async def test_tasks_that_run_in_one_iteration_of_the_loop_share_messages(node):
    async def work(name):
        with client._transport.locked_engine():  # A task does this whenever it records a grant.
            pass
        await client.try_lock(name, ttl=0)

    async with AsyncLockdClient(node.endpoint) as client:
        await work("first")
        node.messages.clear()
        with starved_thread():
            await asyncio.gather(*(work(str(number)) for number in range(8)))
    counts = [sum(each.HasField("lock") for each in message.operations) for message in node.messages]
    assert [count for count in counts if count] == [1, 1, 1, 5]


@pytest.mark.slow
def test_call_times_out_although_a_test_has_frozen_the_monotonic_clock(node):
    """freezegun replaces every module's reference to `time.monotonic`, except those of `threading` and `selectors`."""
    node.before_status += [node.hang] * 100
    script = """
        import sys, time
        from lockd_client import LockdClient, Unavailable
        client, real = LockdClient(timeout=0.3), time.monotonic
        for name, module in list(sys.modules.items()):
            if name.startswith(("time", "lockd_client")) and vars(module).get("monotonic") is real:
                module.monotonic = lambda: 0.0
        try:
            client.is_locked("a")
        except Unavailable:
            print("timed out")
    """
    assert run(script, node) == "timed out\n"


@pytest.mark.slow
@pytest.mark.parametrize("client", ["LockdClient", "AsyncLockdClient"])
def test_client_works_again_after_its_first_call_found_no_free_descriptor(node, client):
    script = f"""
        import asyncio, resource
        from lockd_client import {client}
        client, limits = {client}(), resource.getrlimit(resource.RLIMIT_NOFILE)

        async def is_locked():
            result = client.is_locked("a")
            return await result if asyncio.iscoroutine(result) else result

        async def main():
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
            try:
                await is_locked()
            except OSError as error:
                print(error.strerror)
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            print(await is_locked())

        asyncio.run(main())
    """
    assert run(script, node).splitlines() == ["Too many open files", "False"]


@pytest.mark.slow
@pytest.mark.parametrize("forks", [False, True])
def test_daemon_that_closes_all_descriptors_can_use_a_new_client_and_keeps_its_files(node, tmp_path, forks):
    """The files get the numbers of the poller's descriptors, and are flushed only as the interpreter ends."""
    script = f"""
        import logging, os, sys
        from lockd_client import LockdClient
        with LockdClient() as client:
            client.status()
        if {forks} and os.fork():
            sys.exit(os.wait()[1])
        os.closerange(3, 1024)
        logging.files = [open(f"{tmp_path}/{{number}}.out", "w") for number in range(8)]
        for file in logging.files:
            file.write("kept")
        with LockdClient() as client:
            print(client.is_locked("a"))
    """
    assert run(script, node, fresh=True) == "False\n"
    assert [file.read_text() for file in tmp_path.glob("*.out")] == ["kept"] * 8


def test_closing_the_last_client_waits_for_the_thread_to_end(node, monkeypatch):
    monkeypatch.setattr(poller, "STOP_WAIT_S", TIMEOUT_S)
    eventually(poller.current().is_stopped.is_set)
    with LockdClient(node.endpoint) as client:
        client.status()
    assert poller.current().is_stopped.is_set()


async def test_many_async_clients_on_an_overloaded_event_loop_all_manage_to_connect(node):
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncLockdClient(node.endpoint, timeout=TIMEOUT_S)) for _ in range(12)
        ]
        for client in clients:
            client._transport.engine.note_lag(1.0, now())
        assert await asyncio.gather(*(client.is_locked("a") for client in clients)) == [False] * 12
