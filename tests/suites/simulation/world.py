"""Simulated time and simulated processes.

A process is asyncio code with an event loop of its own. One world runs all these loops, step by step, in an order that
follows from the seed.

To kill a process, the world forgets its loop: nothing of the process runs again, not even a `finally`. To pause it, the
world leaves its loop alone for a while. Then all that was due meanwhile comes at once, as after SIGSTOP.
"""

import asyncio
import contextlib
import contextvars
import heapq
import itertools
import random
from collections.abc import Callable, Coroutine, Iterator
from typing import Any


class World:
    """The time, the random numbers and the processes of one simulation."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.seed, self.rng = seed, random.Random(seed)
        self._due: list[tuple[float, int, Process | None, Any]] = []
        self._order = itertools.count()
        self.failure: BaseException | None = None
        self.processes: list[Process] = []
        self.current: Process
        """The process that is running, or that ran last."""

    def at(self, when: float, process: Process | None, handle: Any) -> None:
        heapq.heappush(self._due, (max(when, self.now), next(self._order), process, handle))

    def later(self, delay: float, callback: Callable[..., object], *args: object) -> None:
        """Calls back after this delay, outside of any process. For what the simulation itself does."""
        self.at(self.now + delay, None, lambda: callback(*args))

    def run(self, until: float) -> None:
        """Runs everything that is due up to this time. Raises what a process failed with."""
        while self._due and self._due[0][0] <= until:
            when, order, process, handle = heapq.heappop(self._due)
            if process is None:
                self.now = when
                handle()
            elif not process.alive or handle.cancelled():
                continue
            elif process.paused_until > when:
                heapq.heappush(self._due, (process.paused_until, order, process, handle))
            else:
                self.now = when
                process.step(handle)
            if self.failure:
                raise self.failure
        self.now = max(self.now, until)


class Process:
    """A process with an event loop, which can be paused and killed. `rate` is the speed of the loop's clock."""

    def __init__(self, world: World, name: str, rate: float = 1.0) -> None:
        self.world, self.name, self.rate = world, name, rate
        self.alive = True
        self.paused_until = 0.0
        self.warnings: list[str] = []
        """The warnings that the Python client has logged in this process."""
        self.loop: Any = _Loop(self)
        world.processes.append(self)

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Starts a task. If it raises, the simulation ends with that error."""
        task: asyncio.Task[Any] = self.loop.create_task(work)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception():
            self.world.failure = self.world.failure or task.exception()

    def time(self) -> float:
        """Returns the time on the process's own clock."""
        return self.world.now * self.rate

    @contextlib.contextmanager
    def as_current(self) -> Iterator[None]:
        """Lets code outside of this process inspect its objects, which then read this process's clock."""
        previous = self.world.current
        self.world.current = self
        try:
            yield
        finally:
            self.world.current = previous

    def step(self, handle: asyncio.Handle) -> None:
        self.world.current = self
        asyncio._set_running_loop(self.loop)
        try:
            handle._run()
        finally:
            asyncio._set_running_loop(None)

    def call(self, callback: Callable[..., object], *args: object) -> None:
        """Has the process make this call at its next step. For callers outside of the process."""
        self.loop.call_soon(callback, *args)

    def pause(self, seconds: float) -> None:
        self.paused_until = max(self.paused_until, self.world.now + seconds)

    def kill(self) -> None:
        self.alive = False

    def bury(self) -> None:
        """Ends the process's remaining tasks after the simulation, without warnings."""
        self.alive = False
        for task in asyncio.all_tasks(self.loop):
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            with contextlib.suppress(RuntimeError):
                if coroutine := task.get_coro():
                    coroutine.close()


class _Loop:
    """The part of an event loop that code without sockets needs."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._itself: Any = self
        self._tasks: set[asyncio.Task[Any]] = set()
        """Keeps the tasks of a killed process from the garbage collector until it is buried."""

    def time(self) -> float:
        return self._process.time()

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return not self._process.alive

    def call_soon(self, callback: Any, *args: Any, context: contextvars.Context | None = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self._itself, context)
        self._process.world.at(self._process.world.now, self._process, handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(
        self, when: float, callback: Any, *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self._itself, context)
        rate = self._process.rate
        real = when if rate == 1.0 else when / rate + 1e-9  # Rounding must not make a timer fire early.
        self._process.world.at(real, self._process, handle)
        return handle

    def call_later(
        self, delay: float, callback: Any, *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        pass

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self._itself)

    def create_task(self, coro: Any, **kwargs: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = asyncio.Task(coro, loop=self._itself, **kwargs)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ends the simulation with this error, unless the process is dead: a dead process cannot fail."""
        error = context.get("exception")
        if self._process.alive and isinstance(error, BaseException) and not isinstance(error, asyncio.CancelledError):
            self._process.world.failure = error
