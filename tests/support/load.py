"""The load generator: it keeps callers busy while a test restarts, reconfigures or damages the nodes.

A caller is a function that does one round of work, such as taking and releasing a lock. `Load` repeats the rounds of
several callers in this process, and `LoadProcesses` does so in child processes. `workloads.py` has ready-made callers.
"""

import asyncio
import inspect
import pkgutil
import random
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, nullcontext, suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Self, TypeVar

from tests.support.eventually import eventually
from tests.support.json_process import JsonProcess, serve
from tests.support.tally import Ledger, Tally

T = TypeVar("T")

Caller = Callable[[Tally], Awaitable[None] | None]
"""A function or coroutine function that does one round of work, records it in the tally, and raises if it fails."""

PROGRESS_ROUNDS = 5
PAUSE_AFTER_FAILURE_S = 1.0

CATCH_UP_S = 20.0
"""A paced caller that has fallen behind makes up for at most this many seconds of missed rounds."""


@dataclass(frozen=True)
class Workload:
    """The callers of a load, by name, and the fencing tokens of the locks that it holds throughout."""

    callers: Mapping[str, Caller]
    kept: Mapping[str, int] = field(default_factory=dict)


class Load:
    """Runs callers in the background until the `with` block ends. The test must then check `failures`.

    `workload` is either the callers by name, or a context manager that opens their clients on the load's event loop.
    Coroutine functions run as tasks on that loop, and each other caller runs in a thread of its own. A caller starts a
    round every `interval_s` seconds, or as fast as it can. `on_failure` is called as soon as a round fails.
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
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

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

    def _call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _start(self, clients: AsyncExitStack) -> None:
        self.workload: Workload = await clients.enter_async_context(self._opening)
        self._tasks = [asyncio.create_task(self._repeat(*each)) for each in self.workload.callers.items()]

    async def _stop(self) -> None:
        self._stopping.set()
        await asyncio.gather(*self._tasks)

    async def _repeat(self, name: str, caller: Caller) -> None:
        kind, due = name.rstrip("0123456789/ "), time.monotonic() + self._interval_s * random.random()
        with ThreadPoolExecutor(1, name) as thread:
            while await self._wait_until(due):
                tally, began = Tally(), time.monotonic()
                due = max(due + self._interval_s, began - CATCH_UP_S)
                try:
                    if inspect.iscoroutinefunction(caller):
                        await caller(tally)
                    else:
                        await self._loop.run_in_executor(thread, caller, tally)
                except Exception as error:
                    tally.failed.append(f"{name}, round {self.rounds[name]}: {error!r}: {error}")
                    self._on_failure(tally.failed[-1])
                    due = time.monotonic() + PAUSE_AFTER_FAILURE_S
                with self._mutex:
                    self.tally.add(tally)
                    self.rounds[name] += 1
                    self._longest_s[kind] = max(self._longest_s[kind], time.monotonic() - began)

    async def _wait_until(self, due: float) -> bool:
        """Waits until `due`, and returns whether the load is still running."""
        if (remaining := due - time.monotonic()) > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), remaining)
        return not self._stopping.is_set()


class LoadProcesses:
    """Runs a `Load` in each of several child processes, and checks their grants against each other.

    There is one process for each environment, which tells its clients where the cluster is. Each process calls
    `workload` with its index. Leaving the `with` block kills the processes without releasing their locks.
    """

    def __init__(
        self,
        workload: Callable[[int], AbstractAsyncContextManager[Workload]],
        environments: Sequence[Mapping[str, str]],
        *,
        interval_s: float = 0.0,
    ) -> None:
        self._workload = f"{workload.__module__}:{workload.__name__}"
        self._environments, self._interval_s = environments, interval_s
        self.ledger = Ledger()
        self.total = Tally()
        """The sum of all tallies that have been checked, without their grants."""
        self._kept: dict[str, int] = {}

    def __enter__(self) -> Self:
        command = [sys.executable, "-m", "tests.support.load"]
        with ExitStack() as stack:
            self._processes = [
                stack.enter_context(JsonProcess(command, environment=each)) for each in self._environments
            ]
            for index, process in enumerate(self._processes):
                self._kept |= process.call("start", workload=self._workload, index=index, interval_s=self._interval_s)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @property
    def held(self) -> dict[str, int]:
        """The fencing tokens, by name, of the locks that the callers must still hold after `stop()`."""
        return self._kept | self.ledger.held

    def wait_for_grants(self, count: int) -> None:
        """Waits until the callers have been granted `count` more locks."""
        goal = sum(self._call_all("count_grants")) + count
        eventually(lambda: sum(self._call_all("count_grants")) >= goal)

    def check(self) -> tuple[Tally, float]:
        """Asserts that since the last check no call has failed, and no lock was lost or had two holders.

        Returns the tally of that period, and the longest interval in which no lock was granted.
        """
        collected_at, tally = time.monotonic(), Tally()
        for fields in self._call_all("take_tally"):
            tally.add(Tally.from_json(fields))
        assert tally.failed == [], tally.failed[:10]
        gap_s = self.ledger.check(tally.grants, collected_at)
        tally.grants = []
        self.total.add(tally)
        return tally, gap_s

    def stop(self) -> None:
        """Lets every caller finish its round, and checks what is left to check."""
        self._call_all("stop")
        self.check()

    def _call_all(self, method: str) -> list[Any]:
        for process in self._processes:
            process.ask(method)
        return [process.answer() for process in self._processes]


class _Child:
    """The methods that `LoadProcesses` calls in each child process."""

    def start(self, workload: str, index: int, interval_s: float) -> Mapping[str, int]:
        self._load = Load(pkgutil.resolve_name(workload)(index), interval_s=interval_s).__enter__()
        return self._load.workload.kept

    def count_grants(self) -> int:
        return len(self._load.tally.grants)

    def take_tally(self) -> dict[str, Any]:
        return asdict(self._load.take_tally())

    def stop(self) -> None:
        self._load.stop()


if __name__ == "__main__":
    serve(_Child())
