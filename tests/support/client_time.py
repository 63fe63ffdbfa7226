"""Provides fixtures that keep a stall of the machine from expiring a client's leases and timeouts.

They are for tests against a fake node or real processes. `lockd.testing` has a manual clock of its own.
"""

import functools
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType

import pytest

from lockd_client import LockdClient
from lockd_client import clock as lease_clock
from lockd_client._engine import leases
from tests.support.eventually import POLL_S, TIMEOUT_S, eventually

LONG_TTL_S = 2 * TIMEOUT_S
"""A TTL that no test reaches."""

TICK_S = 0.05

CLOCK_FIXTURES = {"client_clock", "lockd_server", "system_clock"}
"""The fixtures with which a test chooses its clients' clock itself."""


@contextmanager
def stall_free_time() -> Iterator[Callable[[], float]]:
    """Provides a function that returns the seconds since the block began, without the time that the process stalled.

    A thread ticks in the background, and the time never gets more than two ticks ahead of it. A forked child has no
    such thread, so it follows real time.
    """
    process = os.getpid()
    last_tick = (0.0, time.monotonic())
    done = threading.Event()

    def sample() -> tuple[float, float]:
        elapsed, ticked = last_tick
        now = time.monotonic()
        longest_step = 2 * TICK_S if os.getpid() == process else math.inf
        return elapsed + min(now - ticked, longest_step), now

    def tick() -> None:
        nonlocal last_tick
        while not done.wait(TICK_S):
            last_tick = sample()

    ticker = threading.Thread(target=tick, name="test-clock", daemon=True)
    ticker.start()
    try:
        yield lambda: sample()[0]
    finally:
        done.set()
        ticker.join()


class ClientClock:
    """A clock for this process's clients that stands still unless the test moves it.

    Clients still sleep in real time until their next timer, so keep the TTLs and timeouts that should expire short.
    """

    def __init__(self) -> None:
        self._stop_at(lease_clock.now())

    def read(self) -> float:
        return self._read()

    def advance(self, seconds: float) -> None:
        self._stop_at(self.read() + seconds)

    def advance_until(self, condition: Callable[[], object], step_s: float = POLL_S) -> None:
        """Advances in small steps until the condition holds. A stall counts as one step, however long it is."""

        def step() -> object:
            self.advance(step_s)
            return condition()

        eventually(step, every_s=step_s)

    @contextmanager
    def running(self, *, after: Callable[[], object] = lambda: True) -> Iterator[None]:
        """Follows real time within the block, except for stalls, from the moment at which `after` first holds."""
        base = self.read()
        starts: list[float] = []

        def read() -> float:
            if not starts and after():
                starts.append(elapsed())
            return base + elapsed() - starts[0] if starts else base

        with stall_free_time() as elapsed:
            self._read: Callable[[], float] = read
            try:
                yield
            finally:
                self.advance(0)

    def skip_backoffs(self, client: LockdClient) -> None:
        """Jumps to the end of each of a client's backoffs, and otherwise stands still, so that no attempt times out."""
        moments = {self.read()}

        def read() -> float:
            moments.add(client._transport.engine.links.picker.not_before)
            return max(moments)

        self._read = read

    def _stop_at(self, moment: float) -> None:
        self._read = lambda: moment


@pytest.fixture
def client_clock() -> Iterator[ClientClock]:
    """Stops the clock of all clients in this process."""
    clock = ClientClock()
    lease_clock._use_source(clock)
    yield clock
    lease_clock._use_source(None)


@pytest.fixture
def stall_free_clock(client_clock: ClientClock) -> Iterator[None]:
    """Makes all clients in this process follow real time, except for stalls. Unlike a stopped clock, it ends backoffs.

    As under any test clock, the client enforces its timeouts itself and passes none to the channel.
    """
    with client_clock.running():
        yield


@pytest.fixture
def system_clock() -> None:
    """Leaves the clients on the system's clock, where a test would otherwise get `stall_free_clock`."""


@pytest.fixture(autouse=True)
def stall_free_by_default(request: pytest.FixtureRequest) -> None:
    """Adds `stall_free_clock` to the tests of every module that imports FakeNode or a subclass of it.

    After a stall of a few seconds, a client resends its request or moves to another node. Most of these tests would
    then fail, because they check which requests a node has received.
    """
    if CLOCK_FIXTURES.isdisjoint(request.fixturenames) and has_fake_node(request.module):
        request.getfixturevalue("stall_free_clock")


@functools.cache
def has_fake_node(module: ModuleType) -> bool:
    """Compares names, because importing FakeNode here would load gRPC for every test."""
    classes = [value for value in vars(module).values() if issubclass(type(value), type)]
    return any(base.__name__ == "FakeNode" for each in classes for base in each.__mro__)


@pytest.fixture
def frequent_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes clients renew a lease of LONG_TTL_S ten times a second."""
    monkeypatch.setattr(leases, "RENEWALS_PER_TTL", 10 * LONG_TTL_S)
