"""Interrupts the client with a signal handler that raises, at every line of its code."""

import contextlib
import itertools
import signal
import threading
from collections.abc import Callable, Generator, Iterator
from types import FrameType
from typing import cast

import pytest

import lockd_client
from lockd_client import LockdClient, LockTimeout
from lockd_client._runtime import signals
from lockd_client._runtime.signals import defer_signals
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.interrupting import STRIDES, Interrupted, Tracing, handling, interrupt, interrupted_at

PACKAGE = str(lockd_client.__path__[0])
LINES_MIN = 100  # lines of the client that the caller runs to acquire and release


@pytest.fixture
def handled() -> Iterator[list[int]]:
    with handling() as came:
        yield came


def test_signal_in_nested_defer_signals_blocks_is_handled_when_the_outermost_one_exits(handled: list[int]) -> None:
    reached = []
    with pytest.raises(Interrupted), defer_signals:
        with defer_signals:
            interrupt()
            interrupt()
        reached.append(len(handled))
    assert (reached, handled) == ([0], [signal.SIGUSR1])


def test_signal_handlers_run_immediately_while_the_client_is_blocked_waiting(handled: list[int]) -> None:
    with defer_signals:
        interrupt()
        with pytest.raises(Interrupted):
            defer_signals.wait(lambda: pytest.fail("it was to raise before"))
        with pytest.raises(Interrupted):
            defer_signals.wait(interrupt)
        assert len(handled) == 2
        interrupt()
        assert len(handled) == 2
        with pytest.raises(Interrupted):
            defer_signals.wait(interrupt)
    assert defer_signals.wait(lambda: "what it answers") == "what it answers"


def test_signal_during_a_brief_wait_is_handled_before_the_wait_returns(
    handled: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller then abandons its call, as it does if a long wait is interrupted."""
    monkeypatch.setattr(signals, "BRIEF_WAIT_S", TIMEOUT_S)
    answered = threading.Lock()
    answered.acquire()

    def interrupt_and_answer() -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
        answered.release()

    thread = threading.Thread(target=interrupt_and_answer)
    with defer_signals:
        with pytest.raises(Interrupted):
            thread.start()
            defer_signals.acquire(answered)
        thread.join()
    assert handled == [signal.SIGUSR1]


def test_client_restores_the_original_signal_handlers_after_deferring_signals(handled: list[int]) -> None:
    before = [signal.getsignal(number) for number in (signal.SIGUSR1, signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]
    with defer_signals:
        defer_signals.wait(int)
    assert before == [
        signal.getsignal(number) for number in (signal.SIGUSR1, signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    ]


def test_all_deferred_signals_are_handled_even_if_the_first_handler_raises(handled: list[int]) -> None:
    others: list[int] = []
    before = signal.signal(signal.SIGUSR2, lambda number, _frame: others.append(number))
    try:
        with pytest.raises(Interrupted), defer_signals:
            interrupt()
            signal.raise_signal(signal.SIGUSR2)
    finally:
        signal.signal(signal.SIGUSR2, before)
    assert (handled, others) == ([signal.SIGUSR1], [signal.SIGUSR2])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGCHLD, signal.SIGTSTP, signal.SIGPROF])
def test_signal_handler_can_call_the_client_that_it_interrupted(number: signal.Signals) -> None:
    """The handler runs once the client's state is consistent, and gets the interrupted frame, which profilers need."""
    frames: list[FrameType | None] = []
    with FakeNode() as node, LockdClient(port=node.port) as client:

        def handler(_number: int, frame: FrameType | None) -> None:
            frames.append(frame)
            assert client.Lock("by the handler")

        before = signal.signal(number, handler)
        try:
            with client._transport.locked_engine():
                signal.raise_signal(number)
                assert not frames
        finally:
            signal.signal(number, before)
        assert [frame.f_code.co_name for frame in frames if frame] == [
            "test_signal_handler_can_call_the_client_that_it_interrupted"
        ]
        assert list(node.holds) == ["by the handler"]


def test_reentrant_client_call_during_a_client_state_update_raises_instead_of_deadlocking() -> None:
    """A finalizer can run at any moment and in any thread, and would deadlock if it waited for the client."""
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = client.lock("a")
        assert lock.acquire()
        uses: list[Callable[[], object]] = [client.lock("b").acquire, lambda: client.is_locked("a")]
        for use in [*uses, lambda: next(client.watch())]:
            with (
                client._transport.locked_engine(),
                pytest.raises(RuntimeError, match="while it was updating its state"),
            ):
                use()
        assert lock.owned
        lock.release()
        assert not node.holds


def test_child_forked_by_another_thread_does_not_inherit_the_main_threads_signal_deferral() -> None:
    """This needs a new interpreter, because older gRPC versions end the child of a process that has a gRPC server."""
    script = """
        import os, signal, threading
        from lockd_client._runtime.signals import defer_signals

        def handler(*_):
            pass

        def fork():
            if not os.fork():
                os._exit(7 if signal.getsignal(signal.SIGUSR1) == handler and not defer_signals._depth else 1)
            print(os.waitstatus_to_exitcode(os.wait()[1]))

        signal.signal(signal.SIGUSR1, handler)
        with defer_signals:
            print(signal.getsignal(signal.SIGUSR1) == handler)
            thread = threading.Thread(target=fork)
            thread.start()
            thread.join()
        """
    with FakeNode() as node:
        assert run(script, node).split() == ["False", "7"]


def test_client_code_in_another_thread_does_not_delay_signal_handlers_in_the_main_thread(handled: list[int]) -> None:
    inside, over = threading.Event(), threading.Event()

    def work() -> None:
        with defer_signals:
            inside.set()
            over.wait()

    thread = threading.Thread(target=work)
    thread.start()
    inside.wait()
    with pytest.raises(Interrupted):
        interrupt()
    over.set()
    thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("reentrant", [False, True])
@pytest.mark.parametrize("stride", STRIDES)
def test_interrupt_at_any_line_leaks_no_lock_or_waiter(handled: list[int], stride: int, reentrant: bool) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = client.lock("a", ttl=30, reentrant=reentrant)
        for line in itertools.count(1):
            handled.clear()
            tracing = interrupted_at(PACKAGE, line, lock, stride)
            if not handled:
                break
            if lock.owned:
                assert tracing.was_before_the_release, tracing.where
                lock.release()
            eventually(lambda: not node.holds and not node.state.waiters, every_s=0.001)
        with lock:
            assert lock.owned
    assert line > LINES_MIN


@pytest.mark.slow
@pytest.mark.parametrize("stride", STRIDES)
def test_interrupting_a_nested_acquire_of_a_reentrant_lock_keeps_the_outer_hold(
    handled: list[int], stride: int
) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = client.lock("a", ttl=30, reentrant=True)
        for line in itertools.count(1):
            handled.clear()
            with lock:
                tracing = interrupted_at(PACKAGE, line, lock, stride)
                if lock._holding.count == 2:
                    assert tracing.was_before_the_release, tracing.where
                    lock.release()
                assert lock._holding.count == 1
            if not handled:
                break
            eventually(lambda: not node.holds, every_s=0.001)
    assert line > LINES_MIN


@pytest.mark.slow
@pytest.mark.parametrize("stride", STRIDES)
def test_interrupt_at_any_line_of_a_wait_leaves_a_shared_lock_object_usable(handled: list[int], stride: int) -> None:
    """Another thread holds the lock through the same object."""
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = client.lock("a", ttl=30, wait=0.01)
        taken, over = threading.Event(), threading.Event()

        def hold() -> None:
            with lock:
                taken.set()
                over.wait()

        thread = threading.Thread(target=hold)
        thread.start()
        taken.wait()
        for line in itertools.count(1):
            handled.clear()
            with contextlib.suppress(LockTimeout):
                interrupted_at(PACKAGE, line, lock, stride)
            assert lock.owned
            if not handled:
                break
        over.set()
        thread.join()
        assert lock.acquire(timeout=TIMEOUT_S)
        lock.release()
        assert not node.holds
    assert line > 20


@pytest.mark.slow
@pytest.mark.parametrize("stride", STRIDES)
def test_client_works_after_its_watch_was_interrupted_at_any_line(handled: list[int], stride: int) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        node.state.events.append(lockd_pb2.Event(revision=1, kind=lockd_pb2.EVENT_GRANTED))
        for line in itertools.count(1):
            handled.clear()
            events = cast("Generator[object]", client.watch(from_revision=1))
            with contextlib.closing(events), contextlib.suppress(Interrupted), Tracing(PACKAGE, line, stride):
                next(events)
            assert not client.is_locked("a"), line
            if not handled:
                break
    assert line > LINES_MIN
