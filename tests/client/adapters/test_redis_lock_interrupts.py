"""Interrupts `redis_lock.Lock` with a signal handler that raises, as Ctrl-C's does, at every line of the client."""

import contextlib
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import lockd_client
from lockd_client import LockdClient
from lockd_client.redis_lock import Lock
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.interrupting import STRIDES, Interrupted, Tracing, handling, interrupted_at

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("stride", STRIDES)]

PACKAGE = str(lockd_client.__path__[0])
LINES_MIN = 100  # lines of the client that the caller runs to acquire and release

each_timeout = pytest.mark.parametrize("timeout", [None, 60])


@pytest.fixture
def handled() -> Iterator[list[int]]:
    with handling() as came:
        yield came


@each_timeout
def test_interrupt_at_any_line_leaks_no_lock_or_waiter(handled: list[int], stride: int, timeout: float | None) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        for line in itertools.count(1):
            handled.clear()
            lock = Lock(client, "a", timeout=timeout)
            tracing = interrupted_at(PACKAGE, line, lock, stride)
            if not handled:
                break
            if lock.local.token is not None:
                assert "__exit__" in tracing.where, tracing.where
                lock.release()
            eventually(lambda: not node.holds and not node.state.waiters, every_s=0.001)
    assert line > LINES_MIN


@each_timeout
def test_lock_object_is_reusable_after_an_interrupted_acquire(
    handled: list[int], stride: int, timeout: float | None
) -> None:
    """After an interrupt, the object's token must match what it really holds."""
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = Lock(client, "a", timeout=timeout)
        for line in itertools.count(1):
            handled.clear()
            with contextlib.suppress(Interrupted), Tracing(PACKAGE, line, stride):
                lock.acquire(blocking_timeout=TIMEOUT_S)
            if not handled:
                break
            assert (lock.local.token, lock.fencing_token) == (None, 0)
            eventually(lambda: not node.holds, every_s=0.001)
        assert lock.owned()
        lock.release()
        assert not node.holds
    assert line > LINES_MIN


@each_timeout
def test_interrupted_release_completes_or_can_be_retried(
    handled: list[int], stride: int, timeout: float | None
) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        lock = Lock(client, "a", timeout=timeout)
        for line in itertools.count(1):
            handled.clear()
            assert lock.acquire(blocking_timeout=TIMEOUT_S)
            with contextlib.suppress(Interrupted), Tracing(PACKAGE, line, stride):
                lock.release()
            if lock.local.token is not None:
                lock.release()
            assert lock.local.token is None
            eventually(lambda: not node.holds, every_s=0.001)
            if not handled:
                break
    assert line > LINES_MIN


def test_interrupted_acquire_keeps_another_threads_hold_on_the_same_object(handled: list[int], stride: int) -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client, ThreadPoolExecutor(1) as pool:
        lock = Lock(client, "a", thread_local=False)
        assert pool.submit(lock.acquire).result(TIMEOUT_S)
        for line in itertools.count(1):
            handled.clear()
            with contextlib.suppress(Interrupted), Tracing(PACKAGE, line, stride):
                assert not lock.acquire(blocking=False)
            assert lock.owned()
            if not handled:
                break
        lock.release()
    assert line > LINES_MIN
