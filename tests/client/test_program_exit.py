"""Checks what the end of a program tells its holders, and that no thread of a client is starting then.

Such a thread crashes Python before 3.11.6.
"""

import pytest

from lockd_client import ClientClosed, LockdClient
from lockd_client._sync.transport import Transport
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

PRELUDE = f"""
    import _thread, atexit, contextlib, threading

    starting, reached, closed = [], threading.Event(), threading.Event()
    atexit.register(lambda: print(reached.is_set(), len(starting)))  # This runs last.

    from lockd_client import LockdClient
    from lockd_client._sync import transport

    transport.EXIT_WAIT_S = {TIMEOUT_S}
    close = transport.Transport.close
    transport.Transport.close = lambda self: (close(self), closed.set())

    def stall():
        starting.append(None)
        reached.set()
        closed.wait()
        starting.pop()
"""


def test_program_waits_for_the_thread_that_a_dropped_client_has_started() -> None:
    script = """
    start = _thread.start_new_thread
    _thread.start_new_thread = lambda target, arguments: start(lambda: (stall(), target()), arguments)
    LockdClient(timeout=60).is_locked("a")
    reached.wait()
    """
    with FakeNode() as node:
        assert run(PRELUDE + script, node).split() == ["True", "0"]


@pytest.mark.parametrize(
    ("name", "call"), [("lockd-stream", "client.is_locked('a')"), ("lockd-watch", "next(client.watch())")]
)
def test_program_waits_for_a_thread_that_a_daemon_thread_is_starting(name: str, call: str) -> None:
    script = f"""
    start = threading.Thread.start
    threading.Thread.start = lambda thread: (thread.name == {name!r} and stall(), start(thread))
    client = LockdClient(timeout=60)

    def work():
        with contextlib.suppress(Exception):
            {call}

    threading.Thread(target=work, daemon=True).start()
    reached.wait()
    """
    with FakeNode() as node:
        assert run(PRELUDE + script, node).split() == ["True", "0"]


@pytest.mark.parametrize("method", ["Status", "IsLocked"])
def test_call_that_is_about_to_start_opens_no_connection_after_close(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client itself asks for a node's status, and the caller for the lock's."""
    ask, asked = Transport._ask, []

    def close_and_ask(transport: Transport, call) -> None:
        if is_meant := call.method.path.endswith(method):
            transport.close()
        ask(transport, call)
        asked.append(is_meant)

    monkeypatch.setattr(Transport, "_ask", close_and_ask)
    with FakeNode(streams=False) as node, LockdClient(port=node.port, timeout=TIMEOUT_S) as client:
        with pytest.raises(ClientClosed):
            client.is_locked("a")
        eventually(lambda: any(asked))
        assert client._transport._channels.take_all() == []


def test_program_that_holds_a_lock_until_it_exits_is_not_told_of_a_loss() -> None:
    script = """
    import atexit, os

    atexit.register(lambda: print(lock.owned, lock.lost.is_set()))  # This runs last.

    from lockd_client import LockdClient

    lock = LockdClient(timeout=60).lock("a", ttl=3600)
    lock.on_lost(lambda: os._exit(1))
    lock.acquire()
    """
    with FakeNode() as node:
        assert run(script, node).split() == ["True", "False"]


def test_holder_is_told_if_its_lease_ends_during_a_later_exit_handler() -> None:
    script = """
    import atexit, threading, types

    @atexit.register  # This runs last.
    def work():
        clock._use_source(types.SimpleNamespace(read=lambda: start + 3600))
        print(lock.lost.wait(), called.wait())

    from lockd_client import LockdClient, clock
    from lockd_client._sync import transport

    transport.SLEEP_MAX_S = 0.01
    lock, called = LockdClient(timeout=60).lock("a", ttl=3600), threading.Event()
    lock.on_lost(called.set)
    lock.acquire()
    start = clock.now()
    """
    with FakeNode() as node:
        assert run(script, node).split() == ["True", "True"]


def test_signal_handler_can_close_the_client_at_any_point_of_a_wait_for_the_loss() -> None:
    """A trace function stands in for the handler, because it can run before each line in turn."""
    script = """
    import itertools, sys
    from lockd_client import LockdClient

    for line in range(1, 7):
        client, lines = LockdClient(timeout=60), itertools.count(1)
        lock = client.lock(str(line))
        lock.acquire()

        def trace(frame, event, argument):
            if event == "line" and next(lines) == line:
                client.close()
            return trace

        sys.settrace(trace)
        is_set = lock.lost.wait(0)
        sys.settrace(None)
        print(is_set or lock.lost.is_set())
    """
    with FakeNode() as node:
        assert run(script, node).split() == ["True"] * 6
