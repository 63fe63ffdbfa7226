"""Checks that the poller loses no job and blocks no caller if a mutex is busy, a thread fails or a process forks."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from lockd_client import LockdClient
from lockd_client._async import polling
from lockd_client._runtime import greenlets, poller
from lockd_client._runtime.finalizers import in_essential_thread
from lockd_client._runtime.poller import Job
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import PATCH, run
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@contextmanager
def watched_socket(job):
    """Makes a job watch one end of a socket pair, and yields the other end."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        job.watch(ours, is_writing=False)
        try:
            yield theirs
        finally:
            job.forget(ours)


def test_requested_job_whose_mutex_is_locked_runs_at_the_next_poll():
    ran, is_free = list[None](), iter([False, True])
    mutex: Any = SimpleNamespace(acquire=lambda timeout: next(is_free), release=lambda: None, _is_owned=lambda: False)
    job, serving = Job(mutex, lambda: ran.append(None)), poller.current()
    with serving.turn, watched_socket(job):
        job.run_soon()
        serving.poll()
        assert not ran
        serving.poll()
        assert ran


def test_poll_gives_up_while_another_thread_is_running_jobs():
    """An event loop would otherwise be blocked for as long as that thread is."""
    with ThreadPoolExecutor(1) as pool, poller.current().turn:
        assert pool.submit(poller.current().poll).result(TIMEOUT_S) is None


def test_ready_socket_is_served_before_a_timer_that_is_due():
    """After a pause of the process, a renewal whose response has arrived must not time out."""
    order, serving = list[str](), poller.current()
    with serving.turn, watched_socket(Job(threading.RLock(), lambda: order.append("socket"))) as peer:
        Job(threading.RLock(), lambda: order.append("timer")).run_at(0.0)
        peer.send(b"response")
        serving.poll()
    assert order == ["socket", "timer"]


@pytest.mark.slow
def test_earlier_timer_wakes_the_sleeping_thread(node):
    script = """
        import threading, time
        from lockd_client._runtime import poller
        poller.SLEEP_MAX_S = 3600
        far, ran = poller.monotonic() + 1800, threading.Event()
        poller.Job(threading.RLock(), print).run_at(far)
        while poller.current()._wakes_at != far:
            time.sleep(0.001)
        poller.Job(threading.RLock(), ran.set).run_at(0.0)
        print(ran.wait())
    """
    assert run(script, node) == "True\n"


def test_event_loop_looks_for_new_timers_long_before_the_next_known_one(monkeypatch):
    """Another thread may set an earlier timer, and cannot wake the loop."""
    loop = Mock(asyncio.AbstractEventLoop)
    monkeypatch.setattr(polling, "monotonic", lambda: 0.0)
    monkeypatch.setattr(polling, "poller", SimpleNamespace(current=lambda: Mock(next_due=lambda: 3600.0)))
    polling.attend(loop)
    assert loop.call_later.call_args.args[0] == polling.TICK_S


@pytest.mark.parametrize(("since_call", "delay"), [(0.0, poller.REST_S), (1.0, polling.TICK_S)])
def test_event_loop_that_is_not_the_reader_polls_often_only_just_after_a_call(monkeypatch, since_call, delay):
    """If one of its tasks computes, neither the reader nor the poller's thread gets the GIL to deliver a response."""
    loop = Mock(asyncio.AbstractEventLoop)
    monkeypatch.setattr(polling, "monotonic", lambda: 0.0)
    loop_poller = polling._LoopPoller()
    loop_poller.poller = Mock(descriptor=None, has_work=True)
    loop_poller.called_at = -since_call
    loop_poller.attend(loop)
    assert loop.call_later.call_args.args[0] == delay


def test_new_timer_starts_another_thread_after_an_exception_has_ended_the_first(monkeypatch):
    ended, ran = list[threading.Thread](), threading.Event()

    def end_thread():
        raise SystemExit

    monkeypatch.setattr(threading, "excepthook", lambda arguments: ended.append(arguments.thread))
    Job(threading.RLock(), end_thread).run_at(0.0)
    eventually(lambda: ended)
    Job(threading.RLock(), ran.set).run_at(0.0)
    assert ran.wait(TIMEOUT_S)


def test_pollers_thread_never_lets_a_finalizer_wait_for_a_response():
    marks = list[bool]()
    Job(threading.RLock(), lambda: marks.append(in_essential_thread())).run_at(0.0)
    eventually(lambda: marks == [True])


def test_finalizer_that_interrupts_a_change_to_the_timers_gets_an_error_from_a_blocking_call(node):
    with (
        LockdClient(node.endpoint) as client,
        poller.current().mutex,
        pytest.raises(RuntimeError, match="cannot wait"),
    ):
        client.status()


@pytest.mark.slow
@pytest.mark.usefixtures("frequent_renewals")
def test_poller_that_renews_a_lock_is_not_replaced_when_threads_get_patched(node, monkeypatch):
    with LockdClient(node.endpoint) as client, client.lock("a", ttl=LONG_TTL_S):
        serving = poller.current()
        monkeypatch.setattr(greenlets, "patches", lambda: (True, False))
        assert poller.prepare() is serving
        before = len(node.calls(lockd_pb2.RenewRequest))
        eventually(lambda: len(node.calls(lockd_pb2.RenewRequest)) > before)


def test_background_thread_is_started_outside_the_callers_context(monkeypatch):
    """Since Python 3.14, a thread can inherit the context of `start()`, and would keep the locks in it alive."""
    variable, seen = ContextVar("variable", default="empty"), list[str]()
    monkeypatch.setattr(threading.Thread, "start", lambda _: seen.append(variable.get()))
    token = variable.set("inherited")
    greenlets.start_thread(lambda: None, "lockd-test")
    variable.reset(token)
    assert set(seen) == {"empty"}


@pytest.mark.slow
def test_background_thread_uses_native_sockets_and_name_lookups_under_eventlet(node):
    """The patched ones depend on a hub, which belongs to the application's thread."""
    script = f"""
{PATCH["eventlet"]}
from lockd_client._runtime import greenlets
print(greenlets.sockets().socket.__module__, greenlets.sockets().getaddrinfo.__module__)
"""
    assert run(script, node, fresh=True) == "socket socket\n"


@pytest.mark.slow
def test_forked_child_does_not_run_its_parents_jobs_under_gevent(node):
    """Unlike a thread, the poller's greenlet survives the fork."""
    script = f"""
{PATCH["gevent"]}
import os, threading
from lockd_client._runtime.poller import Job
ran_in, done = [], threading.Event()
Job(threading.RLock(), lambda: ran_in.append(os.getpid())).run_at(0.0)
if os.fork() == 0:
    Job(threading.RLock(), done.set).run_at(0.0)
    done.wait()
    print(os.getpid() in ran_in, flush=True)
    os._exit(0)
os.wait()
"""
    assert run(script, node, fresh=True) == "False\n"


@pytest.mark.slow
def test_event_loop_polls_the_poller_that_has_replaced_an_outdated_one(node):
    script = """
        import asyncio
        from lockd_client import AsyncLockdClient
        from lockd_client._runtime import poller

        async def main():
            async with AsyncLockdClient() as client:
                await client.status()
            outdated = poller.current()
            await asyncio.to_thread(outdated.is_stopped.wait)
            outdated._circumstances = None
            with poller.prepare().turn:  # This keeps the thread from doing the work.
                async with AsyncLockdClient() as client:
                    print(outdated.is_set_aside, await client.is_locked("a"))

        asyncio.run(main())
    """
    assert run(script, node) == "True False\n"


@pytest.mark.slow
def test_blocking_read_of_a_watch_raises_if_no_thread_can_be_started(node):
    script = """
        import os, threading
        from lockd_client import LockdClient
        from lockd_client._rpc.methods import WATCH
        from lockd_client._sync import responses
        from lockd_client.proto.lockd_pb2 import WatchRequest

        def refuse(thread):
            raise RuntimeError("can't start new thread")

        threading.Thread.start = refuse
        client = LockdClient()
        rpc = client._transport.open_stream(os.environ["LOCKD_ENDPOINTS"], WATCH, WatchRequest())
        try:
            responses.read(rpc, 0.0)
        except RuntimeError as error:
            print(error)
    """
    assert run(script, node) == "can't start new thread\n"
