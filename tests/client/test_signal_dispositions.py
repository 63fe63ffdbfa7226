"""Checks that the client's calls do not change what the operating system does with a signal."""

import signal
from collections.abc import Iterator

import pytest

from lockd_client import LockdClient
from lockd_client._runtime import dispositions
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.client.signal_flags import restarts_system_calls
from tests.support.interrupting import NUMBER, handling, interrupted_at

pytestmark = pytest.mark.linux


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


@pytest.mark.parametrize("restarts", [True, False])
def test_lock_calls_do_not_change_whether_a_signal_interrupts_system_calls(node: FakeNode, restarts: bool) -> None:
    with handling(), LockdClient(port=node.port) as client:
        signal.siginterrupt(NUMBER, not restarts)
        assert restarts_system_calls(NUMBER) == restarts
        with client.lock("a") as lock:
            lock.progress()
            assert not client.lock("a").acquire(blocking=False)
            with client._transport.locked_engine():
                assert restarts_system_calls(NUMBER) == restarts
        assert restarts_system_calls(NUMBER) == restarts


@pytest.mark.slow
def test_interrupt_at_any_line_does_not_change_whether_a_signal_interrupts_system_calls(node: FakeNode) -> None:
    with handling() as handled, LockdClient(port=node.port) as client:
        signal.siginterrupt(NUMBER, False)
        lock, line = client.lock("a"), 0
        while handled or not line:
            handled.clear()
            line += 1
            interrupted_at(dispositions.__file__.rpartition("/")[0], line, lock)
            assert restarts_system_calls(NUMBER), line
            if lock.owned:
                lock.release()
    assert line > 50


@pytest.mark.slow
def test_c_level_signal_handler_survives_lock_calls_and_a_fork(node: FakeNode) -> None:
    out = run(
        """
        import faulthandler, os, signal, sys
        from lockd_client import LockdClient

        signal.signal(signal.SIGUSR1, lambda *_: print("handled", flush=True))
        faulthandler.register(signal.SIGUSR1, sys.stdout, all_threads=False, chain=True)
        with LockdClient() as client, client.lock("a"):
            child = os.fork()
            if child:
                os.waitpid(child, 0)
            signal.raise_signal(signal.SIGUSR1)
            if not child:
                os._exit(0)
        """,
        node,
    )
    assert (out.count("most recent call first"), out.count("handled")) == (2, 2)
