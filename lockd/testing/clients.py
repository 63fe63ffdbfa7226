"""Keeps all blocking and asyncio clients of this process in step with the manual clock.

An asyncio client is driven through its event loop, which must run in a different thread from the one that advances the
clock. If that loop is not running, the client is driven like a blocking one. Application code
that uses the clients is not waited for.
"""

import asyncio
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import NamedTuple

from lockd.testing.client_state import Activity, Reaches, activities, next_due, repeat_polls, unblock, waits_in_queue
from lockd.testing.manual_clock import ManualClock
from lockd_client import _transport as transport
from lockd_client import now
from lockd_client._async import transport as aio_transport
from lockd_client._async.transport import AioTransport
from lockd_client._engine.engine import Engine
from lockd_client._engine.operation import Operation
from lockd_client._rpc.methods import RENEWALS
from lockd_client._transport import Transport

Driver = Transport | AioTransport

POLL_S, POLL_MAX_S = 0.0003, 0.005
"""The first and the longest pause, in real seconds, between checks of whether a client has finished its work."""

POLLS_MAX = 10
"""A client whose threads or tasks keep making new calls is checked this many times before it is reported as busy."""

LOOP_POLL_S = 0.05
"""The interval, in real seconds, between checks that an event loop is still running."""

STEP_S, BUSY_STEP_S = 0.001, 1.0
"""The clock advances by at least STEP_S. While calls are in flight it advances by at most BUSY_STEP_S, which is too
little to make a client give up on the node.
"""

NOTHING: frozenset[Activity] = frozenset()


class _Status(NamedTuple):
    is_idle: bool
    next: float


class Clients:
    """Keeps the lockd clients of this process in step with the test's manual clock.

    It waits until they have finished their current work, and holds them still while it advances the clock.
    """

    def __init__(self, clock: ManualClock, timeout_s: float, reaches: Reaches) -> None:
        """Sets up the coordinator. `timeout_s` is how long a client may take, in real time, to finish its work."""
        self._clock, self._timeout_s, self._reaches = clock, timeout_s, reaches

    def wait_until_idle(self) -> bool:
        """Makes every client run its due timers, and waits until all are idle. May raise TimeoutError.

        Returns False if threads or tasks keep making new calls. The work that was in progress has finished even then.
        """
        for driver in _drivers():
            if isinstance(driver, AioTransport) and driver.loop is not None and not driver.loop.is_running():
                with driver.locked_engine() as engine:
                    has_leases = bool(engine.leases)
                if has_leases:
                    driver.leave_first_loop()
        idle = [self._wait_until_idle(driver) for driver in _drivers()]
        return all(idle)

    def ping(self, *, everyone: bool = False) -> None:
        """Makes the clients that wait for a lock, or all clients, ping the node, which flushes its earlier
        responses.
        """
        for driver in _drivers():
            self._run_on_client(driver, partial(self._ping, everyone), None)

    def skip_backoff(self) -> None:
        """Ends the reconnect backoff of clients that can reach the node, even while the clock is not being advanced."""
        for driver in _drivers():
            if isinstance(driver, Transport):
                self._unblock(driver)
            elif driver.loop is not None:
                with suppress(RuntimeError):  # it is closed
                    driver.loop.call_soon_threadsafe(self._unblock, driver)

    def move(self, moment: float, *, is_busy: bool = False) -> bool:
        """Advances the clock to `moment`, or to the next timer of a client if that is earlier.

        Returns False without advancing if a client is busy again. With `is_busy`, the clock advances anyway, by a step
        too small to harm a call in flight.
        """
        by_loop: dict[asyncio.AbstractEventLoop, list[AioTransport]] = defaultdict(list)
        statuses: list[_Status] = []
        drivers = _drivers()
        for driver in drivers:
            if isinstance(driver, AioTransport) and driver.loop is not None:
                by_loop[driver.loop].append(driver)
        with ExitStack() as stack:
            for loop, loop_drivers in by_loop.items():  # first, since code on a loop may use a blocking client, too
                statuses += stack.enter_context(self._paused(loop, loop_drivers))
            for driver in drivers:
                if isinstance(driver, Transport):
                    statuses.append(self._status(driver, stack.enter_context(driver.locked_engine())))
            if not all(status.is_idle for status in statuses):
                if not is_busy:
                    return False
                moment = min(moment, self._clock.now + BUSY_STEP_S)
            soonest = self._clock.now + STEP_S
            self._clock.move(min([moment, *(max(status.next, soonest) for status in statuses)]))
            return True

    def calls(self, driver: Transport) -> int:
        """Returns the number of the application's unanswered calls on a client, leaving out background calls.

        Calls that have not been written yet are also left out. If the clock advanced now, they would count as
        never sent.
        """
        with driver.locked_engine() as engine:
            unwritten = {operation for link in engine.links.all for operation in link.outbox}
            made = [each for each in engine.unfinished if not (each.is_background or _is_renewal(each))]
            return sum(operation not in unwritten for operation in made)

    # ---- one client

    def _wait_until_idle(self, driver: Driver) -> bool:
        deadline, pause, polls = time.monotonic() + self._timeout_s, POLL_S, 1
        current = original = self._run_on_client(driver, self._run_due, NOTHING)
        while current:
            if not original and polls >= POLLS_MAX:
                return False
            if time.monotonic() > deadline:
                what = ", ".join(sorted(map(str, original)))
                raise TimeoutError(
                    f"cannot advance the clock: a client has been busy for {self._timeout_s} s with {what}"
                )
            time.sleep(pause)
            pause, polls = min(1.2 * pause, POLL_MAX_S), polls + 1
            current = self._run_on_client(driver, self._run_due, NOTHING)
            original &= current
        return True

    def _run_due(self, driver: Driver) -> frozenset[Activity]:
        """Runs a client's due timers, and returns the work that is still in progress."""
        with driver.locked_engine() as engine:
            unblock(engine, self._reaches)
            if engine.alarm <= now():
                engine.due(now())
            return self._activities(driver, engine)

    def _unblock(self, driver: Driver) -> None:
        with driver.locked_engine() as engine:
            unblock(engine, self._reaches)
            repeat_polls(engine)

    def _ping(self, everyone: bool, driver: Driver) -> None:
        with driver.locked_engine() as engine:
            for check in list(engine.hold_checks):  # The watches behind `wanted` get their events in real time.
                check()
            for link in engine.links.all:
                if self._reaches(link.endpoint) and (everyone or waits_in_queue(link)):
                    engine.links.ask_status(link, now())

    def _status(self, driver: Driver, engine: Engine) -> _Status:
        return _Status(not self._activities(driver, engine), next_due(engine, self._reaches))

    def _activities(self, driver: Driver, engine: Engine) -> frozenset[Activity]:
        if engine.is_closed:
            return NOTHING
        current = activities(engine, self._reaches)
        if driver.is_idle:
            return current
        return current | {Activity(driver, "an undelivered response, or an on_lost() or on_state() callback")}

    # ---- loops

    def _run_on_client[T](self, driver: Driver, work: Callable[[Driver], T], absent: T) -> T:
        """Runs `work` on the client's own loop, if it has one. Returns `absent` if that loop is not running."""
        if isinstance(driver, Transport):
            return work(driver)
        answer: Future[T] = Future()
        done = threading.Event()

        def run() -> None:
            try:
                answer.set_result(work(driver))
            except BaseException as error:  # noqa: BLE001  # It is raised again in the calling thread.
                answer.set_exception(error)
            done.set()

        return answer.result() if self._run_on_loop(driver.loop, run, done) else absent

    @contextmanager
    def _paused(self, loop: asyncio.AbstractEventLoop, loop_drivers: Sequence[AioTransport]) -> Iterator[list[_Status]]:
        """Pauses an event loop for the duration of the context, and yields the states of its clients."""
        statuses: list[_Status] = []
        has_paused, resume = threading.Event(), threading.Event()

        def stop() -> None:
            for driver in loop_drivers:
                with driver.locked_engine() as engine:
                    statuses.append(self._status(driver, engine))
            has_paused.set()
            resume.wait()

        try:
            yield statuses if self._run_on_loop(loop, stop, has_paused) else []
        finally:
            resume.set()

    def _run_on_loop(
        self, loop: asyncio.AbstractEventLoop | None, work: Callable[[], None], done: threading.Event
    ) -> bool:
        """Runs `work` on another thread's loop and waits for `done`. Returns False if that loop is not running.

        Raises TimeoutError if the loop is blocked.
        """
        if loop is None or loop is running_loop() or not loop.is_running():
            return False
        try:
            loop.call_soon_threadsafe(work)
        except RuntimeError:  # it was closed
            return False
        deadline = time.monotonic() + self._timeout_s
        while not done.wait(LOOP_POLL_S):
            if not loop.is_running():
                return done.is_set()
            if time.monotonic() > deadline:
                raise TimeoutError(
                    f"cannot advance the clock: a client's loop has been blocked for {self._timeout_s} s"
                )
        return True


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the event loop that is running in this thread, or None."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _drivers() -> list[Driver]:
    """Returns the clients that time can still affect. Those of earlier tests stay around until they are collected."""
    return [driver for driver in _all_drivers() if not driver.engine.is_closed or driver.engine.leases]


def _all_drivers() -> list[Driver]:
    while True:
        try:
            return [*aio_transport._OPEN, *transport._OPEN]
        except RuntimeError:  # another thread made one meanwhile
            continue


def _is_renewal(operation: Operation) -> bool:
    """Returns whether a call extends a lease. One that records a run's failure uses the same method, but does not."""
    return operation.call.method in RENEWALS and not getattr(operation.call.message, "failure", 0)
