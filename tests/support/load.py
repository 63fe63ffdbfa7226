"""The load generator: it keeps callers busy while a test restarts, reconfigures or damages the nodes.

A caller is a function that does one round of work, such as taking and releasing a lock. `Load` repeats the rounds of
several callers in this process, and `LoadProcesses` does so in child processes. `workloads.py` has ready-made callers.
"""

import asyncio
import inspect
import os
import pkgutil
import random
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Self

from tests.support.checker import Checker, check_exclusion
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.json_process import JsonProcess, serve
from tests.support.tally import Tally

Caller = Callable[[Tally], Awaitable[None] | None]
"""A function or coroutine function that does one round of work, records it in the tally, and raises if it fails."""

Listener = Callable[[Callable[[Tally], None]], None]
"""A function that runs until its process ends, and passes what it observes to the function that it is given."""

PROGRESS_ROUNDS = 5
PAUSE_AFTER_FAILURE_S = 1.0

CATCH_UP_S = 20.0
"""A paced caller that has fallen behind makes up for at most this many seconds of missed rounds."""


@dataclass(frozen=True)
class Workload:
    """The callers of a load, by name, and the fencing tokens of the locks that it holds throughout."""

    callers: Mapping[str, Caller]
    kept: Mapping[str, int] = field(default_factory=dict)
    interval_s: float | None = None
    """The interval between a caller's rounds, if it differs from that of the load."""
    listeners: Mapping[str, Listener] = field(default_factory=dict)
    """The listeners by name. Nothing stops them, so they are only for `LoadProcesses`."""
    tolerated: tuple[type[Exception], ...] = ()
    """The errors that end a round without being a failure."""


Opener = Callable[..., AbstractAsyncContextManager[Workload]]
"""A module-level function that is given the index of its process, and opens the clients of a workload."""


class Load:
    """Runs callers in the background until the `with` block ends. The test must then check `failures`.

    `workload` is either the callers by name, or a context manager that opens their clients on the load's event loop.
    Coroutine functions run as tasks on that loop, and each other caller runs in a thread of its own. A caller starts a
    round every `interval_s` seconds, or as fast as it can. `on_failure` is called as soon as a round fails.
    Leaving the block checks the holds that the callers have recorded.
    """

    def __init__(
        self,
        workload: Mapping[str, Caller] | AbstractAsyncContextManager[Workload],
        *,
        interval_s: float = 0.0,
        on_failure: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._opening = nullcontext(Workload(workload)) if isinstance(workload, Mapping) else workload
        self._interval_s, self._on_failure = interval_s, on_failure
        self.tally = Tally()
        self.rounds: Counter[str] = Counter()
        """The number of rounds that each caller has finished."""
        self._longest_s: dict[str, float] = defaultdict(float)
        self._mutex = threading.Lock()
        self._running = asyncio.Event()
        self._running.set()
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._woken = asyncio.Event()
        self._hurried_at = 0.0
        self._last_success: dict[str, float] = defaultdict(float)  # When each caller's last good round began.

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            runner = stack.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop))
            self._loop = runner.get_loop()
            thread = threading.Thread(target=self._loop.run_forever, name="load", daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            clients = AsyncExitStack()
            stack.callback(lambda: self._call(clients.aclose()))
            stack.callback(self.stop)
            self._call(self._start(clients))
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()
        check_exclusion(self.tally.holds)

    @property
    def failures(self) -> list[str]:
        return self.tally.failed

    def wait_for_progress(self) -> None:
        """Waits until every caller has finished a few more rounds, and asserts that no round has failed so far."""
        goals = {name: self.rounds[name] + PROGRESS_ROUNDS for name in self.workload.callers}

        def has_progressed() -> bool:
            return bool(self.failures) or all(self.rounds[name] >= goal for name, goal in goals.items())

        eventually(has_progressed)
        assert self.failures == [], self.failures

    def hurry(self) -> None:
        """Makes every caller start its next round at once."""
        self._hurried_at = time.monotonic()
        self._loop.call_soon_threadsafe(self._wake)

    def pause(self) -> None:
        """Lets every caller finish its round, but start no other until `resume()`. The listeners go on."""
        self._loop.call_soon_threadsafe(self._running.clear)

    def resume(self) -> None:
        self._loop.call_soon_threadsafe(self._running.set)

    def lagging(self) -> list[str]:
        """Returns the callers that have not both begun and finished a good round since `hurry()`."""
        return [name for name in self.workload.callers if self._last_success[name] < self._hurried_at]

    def take_tally(self) -> Tally:
        """Returns the tally of the finished rounds, and starts a new one."""
        with self._mutex:
            tally, self.tally = self.tally, Tally()
        return tally

    def take_longest_rounds(self) -> str:
        """Describes the longest round of each kind of caller since the last call. A kind is a name less its number."""
        with self._mutex:
            longest_s, self._longest_s = self._longest_s, defaultdict(float)
        return ", ".join(f"{kind} {seconds * 1000:.0f} ms" for kind, seconds in sorted(longest_s.items()))

    def stop(self) -> None:
        """Lets every caller finish its round. The workload's clients stay open until the `with` block ends."""
        self._call(self._stop())

    def _call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _start(self, clients: AsyncExitStack) -> None:
        self.workload: Workload = await clients.enter_async_context(self._opening)
        if self.workload.interval_s is not None:
            self._interval_s = self.workload.interval_s
        self._tasks = [asyncio.create_task(self._repeat(*each)) for each in self.workload.callers.items()]
        for name, listener in self.workload.listeners.items():
            threading.Thread(target=self._listen, args=(name, listener), name=name, daemon=True).start()

    def _listen(self, name: str, listener: Listener) -> None:
        try:
            listener(self._record)
        except Exception as error:
            self._record(Tally(failed=[f"{name}: {error!r}: {error}"]))

    def _record(self, tally: Tally) -> None:
        with self._mutex:
            self.tally.add(tally)

    def _wake(self) -> None:
        self._woken.set()
        self._woken = asyncio.Event()

    async def _stop(self) -> None:
        self._stopping.set()
        self._running.set()
        self._wake()
        await asyncio.gather(*self._tasks)

    async def _repeat(self, name: str, caller: Caller) -> None:
        kind, due = name.rstrip("0123456789/ "), time.monotonic() + self._interval_s * random.random()
        with ThreadPoolExecutor(1, name) as thread:
            began = 0.0
            while await self._wait_until(due, began):
                tally, began, is_good = Tally(), time.monotonic(), False
                due = max(min(due, began) + self._interval_s, began - CATCH_UP_S)
                try:
                    if inspect.iscoroutinefunction(caller):
                        await caller(tally)
                    else:
                        await self._loop.run_in_executor(thread, caller, tally)
                    is_good = True
                except self.workload.tolerated:
                    tally.tolerated += 1
                    due = time.monotonic() + PAUSE_AFTER_FAILURE_S
                except Exception as error:
                    tally.failed.append(f"{name}, round {self.rounds[name]}: {error!r}: {error}")
                    self._on_failure(tally.failed[-1])
                    due = time.monotonic() + PAUSE_AFTER_FAILURE_S
                with self._mutex:
                    self.tally.add(tally)
                    self.rounds[name] += 1
                    if is_good:
                        self._last_success[name] = began
                    self._longest_s[kind] = max(self._longest_s[kind], time.monotonic() - began)

    async def _wait_until(self, due: float, last_began: float) -> bool:
        """Waits until `due` or until the caller is hurried, and through any pause. Returns whether the load goes on."""
        remaining = due - time.monotonic()
        if remaining > 0 and last_began >= self._hurried_at and not self._stopping.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._woken.wait(), remaining)
        await self._running.wait()
        return not self._stopping.is_set()


class LoadProcesses:
    """Runs loads in several child processes, and checks what their clients observe against each other.

    There is one process for each environment, which tells its clients where the cluster is. Each process calls
    `workload` with its index, and `start()` adds further workloads. `under` returns the wrapper command for an index.
    Leaving the `with` block kills the processes without releasing their locks.
    """

    def __init__(
        self,
        workload: Opener | None,
        environments: Sequence[Mapping[str, str]],
        *,
        interval_s: float = 0.0,
        under: Callable[[int], Sequence[str]] = lambda _: (),
    ) -> None:
        self._workload, self._environments = workload, environments
        self._interval_s, self._under = interval_s, under
        self.checker = Checker()
        self.total = Tally()
        """The counts of all tallies that have been checked."""
        self._kept: dict[str, int] = {}
        self._slowest = (0.0, "nobody")

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self.processes = []
            for index, environment in enumerate(self._environments):
                command = [*self._under(index), sys.executable, "-m", "tests.support.load"]
                self.processes.append(
                    stack.enter_context(JsonProcess(command, environment=environment, preload=[__name__]))
                )
                stack.callback(_kill_group, self.processes[-1].pid)
            if self._workload:
                for index in range(len(self.processes)):
                    self.start(self._workload, index)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @property
    def held(self) -> dict[str, int]:
        """The fencing tokens, by name, of the locks that the callers must still hold after `stop()`."""
        return self._kept | self.checker.held

    def start(self, workload: Opener, index: int, **options: object) -> None:
        """Starts a workload in one process. It is called with the index and the options, which must fit in JSON."""
        name = f"{workload.__module__}:{workload.__name__}"
        arguments = {"workload": name, "index": index, "interval_s": self._interval_s, "options": options}
        self._kept |= self.processes[index].call("start", **arguments)

    def wait_for_grants(self, count: int) -> None:
        """Waits until the callers have been granted `count` more locks."""
        goal = sum(self._call_all("count_grants")) + count
        eventually(lambda: sum(self._call_all("count_grants")) >= goal)

    def wait_for_every_caller(self) -> None:
        """Waits until every caller has begun and finished a round without an error. A failure ends the wait."""

        began, lagging, slowest = time.monotonic(), list[str](), "nobody"
        self._call_all("hurry")

        def has_ended() -> bool:
            nonlocal lagging, slowest
            lagging = [name for names in self._call_all("lagging") for name in names]
            slowest = lagging[0] if lagging else slowest
            return not lagging or any(self._call_all("has_failed"))

        with suppress(AssertionError):  # The assertion below names the callers.
            eventually(has_ended, 2 * TIMEOUT_S, every_s=0.05)
        if lagging:
            self.check()
        assert not lagging, f"these callers make no progress: {lagging}"
        self._slowest = max(self._slowest, (time.monotonic() - began, slowest))

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Keeps the callers from starting a round until the block ends."""
        self._call_all("pause")
        try:
            yield
        finally:
            self._call_all("resume")

    def take_slowest(self) -> tuple[float, str]:
        """Returns the longest `wait_for_every_caller()` since the last call, and the caller that ended it."""
        slowest = self._slowest
        self._slowest = (0.0, "nobody")
        return slowest

    def check(self, *, with_notices: bool = False) -> Tally:
        """Asserts that no round has failed and that the checker finds nothing. Returns the tally since the last check.

        `with_notices` also requires that holders were notified of a lost lock before anyone else was granted it.
        """
        tally = Tally()
        for fields in self._call_all("take_tally"):
            tally.add(Tally.from_json(fields))
        if with_notices:
            tally.holds += tally.notices
        try:
            self.checker.add(tally)
        except AssertionError as violation:
            violation.add_note(f"failed rounds: {tally.failed[:10]}")
            raise
        assert tally.failed == [], "\n".join(tally.failed[:10])
        self.total.add_counts(tally)
        return tally

    def stop(self) -> None:
        """Lets every caller finish its round, and checks what is left to check."""
        self._call_all("stop")
        self.check()

    def _call_all(self, method: str) -> list[Any]:
        for process in self.processes:
            process.ask(method)
        return [process.answer() for process in self.processes]


def _kill_group(pid: int) -> None:
    """Kills a load's process together with the programs that it has started, such as `lockd run`."""
    with suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


class _Child:
    """The methods that `LoadProcesses` calls in each child process."""

    def __init__(self) -> None:
        self._loads: list[Load] = []

    def start(self, workload: str, index: int, interval_s: float, options: dict[str, Any]) -> Mapping[str, int]:
        load = Load(pkgutil.resolve_name(workload)(index, **options), interval_s=interval_s).__enter__()
        self._loads.append(load)
        return load.workload.kept

    def count_grants(self) -> int:
        return sum(len(load.tally.holds) for load in self._loads)

    def hurry(self) -> None:
        for load in self._loads:
            load.hurry()

    def pause(self) -> None:
        for load in self._loads:
            load.pause()

    def resume(self) -> None:
        for load in self._loads:
            load.resume()

    def lagging(self) -> list[str]:
        return [name for load in self._loads for name in load.lagging()]

    def has_failed(self) -> bool:
        return any(load.failures for load in self._loads)

    def take_tally(self) -> dict[str, Any]:
        tally = Tally()
        for load in self._loads:
            tally.add(load.take_tally())
        return asdict(tally)

    def stop(self) -> None:
        with ThreadPoolExecutor(len(self._loads) or 1) as threads:
            list(threads.map(Load.stop, self._loads))


if __name__ == "__main__":
    serve(_Child())
