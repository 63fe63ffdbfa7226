"""Checks that the application's callbacks and logging handlers can block or raise without costing any lock."""

import asyncio
import inspect
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

from lockd_client import AsyncLock, AsyncLockdClient, AsyncSession, Lock, LockdClient, Session, State, redis_lock
from lockd_client import _transport as transport
from lockd_client._api.aio_semaphores import AsyncSemaphore
from lockd_client._api.semaphores import Semaphore
from lockd_client._runtime import callbacks
from lockd_client._runtime.background_log import BackgroundLog
from lockd_client.distributed_lock.locks import DistributedLock
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.support.client_time import LONG_TTL_S, ClientClock
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.tiers import mostly_slow

TTL_S = 9

LOCK_CALLBACKS = ["on_lost", "on_state", "on_wanted", "on_asked"]
SESSION_CALLBACKS = ["on_lost", "on_state"]
CALLBACKS = [
    *(f"{kind}.{name}" for kind in ("lock", "semaphore") for name in LOCK_CALLBACKS),
    *(f"session.{name}" for name in SESSION_CALLBACKS),
]


class AskingNode(FakeNode):
    """A node that tells every holder that someone has asked for its lock."""

    def _checktoken(self, request: lockd_pb2.CheckTokenRequest) -> lockd_pb2.CheckTokenResponse:
        response = super()._checktoken(request)
        response.asked.reason = "deploy"
        return response


class Obstacle:
    """A callback that blocks until the end of the test, or that raises `error`."""

    def __init__(self) -> None:
        self.error: BaseException | None = None
        self.reached, self.removed = threading.Event(), threading.Event()

    def __call__(self, *_: object) -> None:
        self.reached.set()
        if self.error is not None:
            raise self.error
        self.removed.wait()


class Program:
    """Uses a blocking client, or an asyncio client whose loop runs in another thread, and holds the lock `kept`."""

    def __init__(self, kind: type, node: FakeNode, clock: ClientClock, stack: ExitStack) -> None:
        self.node, self.clock = node, clock
        self.reported: list[BaseException | None] = []
        self._stack, self._loop = stack, asyncio.new_event_loop()
        self._loop.set_exception_handler(lambda _, context: self.reported.append(context.get("exception")))
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        for step in (self._loop.close, thread.join, partial(self._loop.call_soon_threadsafe, self._loop.stop)):
            stack.callback(step)
        self.client = kind(port=node.port)
        stack.callback(lambda: self.wait(self.client.close()))
        with clock.running():
            self.wait(self.client.is_locked("unused"))
        self.kept = self.hold("kept")

    def wait(self, result: Any) -> Any:
        if inspect.iscoroutine(result):
            return asyncio.run_coroutine_threadsafe(result, self._loop).result(TIMEOUT_S)
        return result

    def hold(self, name: str, **options: Any) -> Any:
        lock = self.client.lock(name, ttl=TTL_S, **options)
        assert self.wait(lock.acquire())
        return lock

    def trigger(self, what: str, callback: Callable[..., None]) -> None:
        """Makes the client call `callback` as one of CALLBACKS, or as a logging handler."""
        kind, _, method = what.partition(".")
        if kind == "logging":
            handler, logger = logging.Handler(), logging.getLogger("lockd_client")
            handler.emit = callback  # type: ignore[method-assign]  # This is all that a handler needs.
            logger.addHandler(handler)
            self._stack.callback(logger.removeHandler, handler)
            with self.client._transport.locked_engine() as engine:
                engine._warn("The client has something to say.")
            return
        if kind == "semaphore":
            self.subject = self.client.semaphore("subject", slots=2, ttl=TTL_S)
            assert self.wait(self.subject.acquire())
        else:
            self.subject = self.hold("subject") if kind == "lock" else self.wait(self.client.open_session(ttl=TTL_S))
        getattr(self.subject, method)(callback)
        if kind == "session":
            self.node.lapse(self.subject.id)
        elif method in ("on_lost", "on_state"):
            self.node.lose(self.subject.token)

    def pass_time(self, ttls: int = 0, *, until: Callable[[], bool] = lambda: True) -> None:
        """Advances the clock from one renewal to the next, and checks that the lock `kept` survives."""
        renewals = 0
        while renewals < 3 * ttls or not until():
            self.clock.advance(TTL_S / 3)
            self.clock.advance_until(lambda: self.kept.remaining() > TTL_S * 3 / 4 or not self.kept.owned, 0.004)
            assert self.kept.owned
            renewals += 1
            assert renewals < 1000


@pytest.fixture
def obstacle() -> Obstacle:
    return Obstacle()


@pytest.fixture(params=[LockdClient, AsyncLockdClient])
def program(
    request: pytest.FixtureRequest, client_clock: ClientClock, obstacle: Obstacle, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Program]:
    monkeypatch.setattr(transport, "SLEEP_MAX_S", 0.004)  # The clients notice at once that the clock has jumped.
    with AskingNode() as node, ExitStack() as stack:
        program = Program(request.param, node, client_clock, stack)
        monkeypatch.setattr(threading, "excepthook", lambda arguments: program.reported.append(arguments.exc_value))
        yield program
        obstacle.removed.set()


blocking_only = pytest.mark.parametrize("program", [LockdClient], indirect=True)


def test_list_of_tested_callbacks_is_complete() -> None:
    def callbacks_of(*classes: type) -> set[str]:
        return {name for each in classes for name in dir(each) if name.startswith("on_")}

    assert callbacks_of(Lock, AsyncLock, Semaphore, AsyncSemaphore) == set(LOCK_CALLBACKS)
    assert callbacks_of(Session, AsyncSession) == set(SESSION_CALLBACKS)
    assert callbacks_of(LockdClient, AsyncLockdClient, redis_lock.Lock, redis_lock.AsyncLock, DistributedLock) == set()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("what", mostly_slow([*CALLBACKS, "logging"], quick_every=7))
def test_callback_that_blocks_for_three_ttls_costs_no_lock(program: Program, obstacle: Obstacle, what: str) -> None:
    program.trigger(what, obstacle)
    program.pass_time(until=obstacle.reached.is_set)
    program.pass_time(3)
    assert not program.kept.lost.is_set()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("what", mostly_slow([*CALLBACKS, "logging"], quick_every=7))
def test_callback_that_raises_is_reported_and_costs_no_lock(program: Program, obstacle: Obstacle, what: str) -> None:
    obstacle.error = KeyError("the application's")
    program.trigger(what, obstacle)
    program.pass_time(until=lambda: obstacle.error in program.reported)
    program.pass_time(3)
    assert not program.kept.lost.is_set()


def test_lost_is_set_on_time_while_a_callback_of_the_same_lock_is_stuck(program: Program, obstacle: Obstacle) -> None:
    program.trigger("lock.on_wanted", obstacle)
    assert obstacle.reached.wait(TIMEOUT_S)
    program.node.lose(program.subject.token)
    program.pass_time(1)
    eventually(program.subject.lost.is_set)


@blocking_only
def test_stuck_callback_delays_the_later_ones_of_its_lock_only(program: Program, obstacle: Obstacle) -> None:
    calls: list[object] = []
    program.trigger("lock.on_wanted", obstacle)
    assert obstacle.reached.wait(TIMEOUT_S)
    program.subject.on_state(calls.append)
    program.subject.on_lost(lambda: calls.append("subject"))
    other = program.hold("other")
    other.on_lost(lambda: calls.append("other"))
    for lock in (program.subject, other):
        program.node.lose(lock.token)
        program.pass_time(until=lock.lost.is_set)
    eventually(lambda: calls)
    assert calls == ["other"]
    obstacle.removed.set()
    eventually(lambda: "subject" in calls)
    assert calls[-2:] == [State.LOST, "subject"]


@blocking_only
def test_callback_can_call_the_client(program: Program) -> None:
    answers: list[bool] = []
    program.trigger("lock.on_asked", lambda _: answers.append(program.client.is_locked("kept")))
    assert eventually(lambda: answers) == [True]


@blocking_only
def test_later_callbacks_run_after_an_interrupt_and_a_faulty_excepthook(
    program: Program, obstacle: Obstacle, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(threading, "excepthook", lambda _: 1 / 0)
    obstacle.error, called = KeyboardInterrupt(), threading.Event()
    program.trigger("lock.on_lost", obstacle)
    program.subject.on_lost(called.set)
    program.pass_time(until=called.is_set)
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_callback_runs_once_a_thread_can_be_started_again(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    called = threading.Event()
    with FakeNode() as node, LockdClient(port=node.port) as client, client.lock("a", ttl=LONG_TTL_S):
        with monkeypatch.context() as patch, client._transport.locked_engine():
            patch.setattr(threading.Thread, "start", refuse)
            client._transport.schedule_callback(called.set)
        assert called.wait(TIMEOUT_S)


def test_backlog_of_a_stuck_lock_is_bounded_and_keeps_the_last_call_of_each_callback(obstacle: Obstacle) -> None:
    mutex, states, losses = threading.RLock(), list[int](), list[None]()
    pool, note = callbacks.CallbackPool(mutex, "test"), states.append
    with mutex:
        pool.submit(obstacle, "lock")
    assert obstacle.reached.wait(TIMEOUT_S)
    with mutex:
        pool.submit(partial(losses.append, None), "lock")
        for state in range(5 * callbacks.BACKLOG_MAX):
            pool.submit(partial(note, state), "lock")
    obstacle.removed.set()
    eventually(lambda: pool.is_idle)
    assert (losses, states) == ([None], list(range(4 * callbacks.BACKLOG_MAX + 1, 5 * callbacks.BACKLOG_MAX)))


def test_only_the_newest_warnings_wait_for_a_stuck_logging_handler(
    obstacle: Obstacle, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(callbacks, "BACKLOG_MAX", 3)
    monkeypatch.setattr(caplog.handler, "filters", [lambda _: obstacle() or True])  # type: ignore[func-returns-value]  # It only waits.
    log = BackgroundLog()
    log.log(logging.WARNING, "first")
    assert obstacle.reached.wait(TIMEOUT_S)
    for number in range(100):
        log.log(logging.WARNING, str(number))
    obstacle.removed.set()
    eventually(lambda: "99" in caplog.messages)
    assert caplog.messages == ["first", "97", "98", "99"]
