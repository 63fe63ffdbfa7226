"""Measures how a cluster of three nodes copes with a large job array, and what an unrelated program notices.

For each shape of request, the jobs queue beneath a frozen prefix, and a second freeze queues behind them and gives up.
The prefix is then thawed, half of the jobs are served, and the rest are cancelled at once. Meanwhile another process
holds a lock with a short TTL and keeps locking a name of its own. The exit code is 1 if a target is missed.
"""

import asyncio
import gc
import multiprocessing
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from itertools import batched
from multiprocessing.connection import Connection

import psutil

from bench import harness
from bench.figures import Series, table
from lockd_client import AsyncLockdClient, LockdClient, LockdError, LockTimeout, Slots
from tests.support.cluster import Cluster, running

type Shape = Callable[[int], list[str | tuple[str, bool] | Slots]]

SHAPES: dict[str, Shape] = {
    "shared lock and slot": lambda _: [("farm/input", True), Slots("farm/gpu", 8)],
    "two semaphores": lambda _: [Slots("farm/licence", 300), Slots("farm/gpu", 8)],
    "a name each": lambda number: [f"farm/output/{number}"],
}
CLIENTS, SUBMITTED_TOGETHER = 20, 50
CALL_S, JOB_TTL_S, WITHIN_S = 60.0, 600.0, 600.0
UNRELATED_TTL_S, P99_TARGET_S, PAUSE_S = 5.0, 0.25, 0.01

Phases = dict[str, tuple[float, float, float]]
"""Each phase's start and end, and the CPU seconds that the busiest node spent on it."""


def bystander(endpoints: list[str], pipe: Connection) -> None:
    """Holds one lock and keeps taking another until it is told to stop. It then sends its calls' times and problems."""
    calls, problems = [], []
    with LockdClient(endpoints=endpoints, timeout=CALL_S) as client:
        held = client.lock("unrelated/held", ttl=UNRELATED_TTL_S)
        held.acquire()
        pipe.send(None)
        while not pipe.poll(PAUSE_S):
            began = time.monotonic()
            try:
                token = client.try_lock("unrelated/taken", ttl=CALL_S).token
                locked = time.monotonic()
                client.unlock(token)
            except LockdError as error:
                problems.append(f"an unrelated call failed: {error!r}")
            else:
                calls += [(began, locked), (locked, time.monotonic())]
        if not held.owned:
            problems.append("the unrelated lock was lost")
    pipe.send((calls, problems))


@contextmanager
def phase(cluster: Cluster, phases: Phases, name: str) -> Iterator[None]:
    def cpu_s() -> list[float]:
        return [sum(psutil.Process(node.pid).cpu_times()[:2]) for node in cluster.nodes.values()]

    began, before = time.monotonic(), cpu_s()
    yield
    phases[name] = began, time.monotonic(), max(after - each for each, after in zip(before, cpu_s(), strict=True))


async def run_array(cluster: Cluster, shape: Shape, jobs: int) -> Phases:
    """Takes one array through all phases. A job that fails makes this raise an exception."""
    phases: Phases = {}
    async with AsyncExitStack() as stack, asyncio.timeout(WITHIN_S), asyncio.TaskGroup() as group:
        operator, *clients = [
            await stack.enter_async_context(AsyncLockdClient(endpoints=cluster.endpoints(), timeout=CALL_S))
            for _ in range(1 + CLIENTS)
        ]

        async def job(number: int) -> None:
            async with clients[number // SUBMITTED_TOGETHER % CLIENTS].lock_all(shape(number), ttl=JOB_TTL_S):
                if number >= jobs // 2:
                    await asyncio.Future()

        async def until_queued(count: int) -> None:
            while (await operator.status()).waiters != count:  # noqa: ASYNC110  # only polling shows the count
                await asyncio.sleep(PAUSE_S)

        tasks: list[asyncio.Task[None]] = []
        await operator.freeze("farm/", reason="maintenance")
        with phase(cluster, phases, "queue"):
            for half in range(jobs // 2), range(jobs // 2, jobs):
                for batch in batched(half, SUBMITTED_TOGETHER, strict=False):
                    tasks += [group.create_task(job(number)) for number in batch]
                    await until_queued(len(tasks))
            with suppress(LockTimeout):
                await asyncio.create_task(operator.freeze("farm", reason="another operator", wait=0.1))
        with phase(cluster, phases, "thaw, serve half"):
            await operator.thaw("farm/")
            await asyncio.wait(tasks[: jobs // 2])
        with phase(cluster, phases, "cancel"):
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await operator.freeze("farm/", reason="granted once no job is left", wait=None)
    return phases


def measure(cluster: Cluster, title: str, jobs: int) -> tuple[list[list[str]], list[str]]:
    """Runs one shape, and returns its rows of the table and the targets that it missed."""

    def term() -> int:
        with cluster.client(timeout=CALL_S) as client:
            return client.status().term

    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=bystander, args=(cluster.endpoints(), theirs), daemon=True)
    process.start()
    theirs.close()
    ours.recv()
    first_term = term()
    phases = asyncio.run(run_array(cluster, SHAPES[title], jobs))
    ours.send(None)
    calls, problems = ours.recv()
    process.join()
    if elections := term() - first_term:
        problems.append(f"{elections} elections")
    starts, ends, cpus = zip(*phases.values(), strict=True)
    rows = []
    for name, (began, ended, cpu_s) in {**phases, "all": (starts[0], ends[-1], sum(cpus))}.items():
        times = [end - start for start, end in calls if start <= ended and end >= began]
        p99_s = Series(name, [times]).percentile(0.99) if times else 0.0
        latencies = [f"{1000 * each:.0f}" for each in (p99_s, max(times, default=0.0))]
        rows.append([f"{title}: {name}", f"{ended - began:.1f}", f"{cpu_s:.1f}", str(len(times)), *latencies])
        if name == "all" and p99_s >= P99_TARGET_S:
            problems.append(f"the unrelated caller's p99 was {1000 * p99_s:.0f} ms")
    return rows, [f"{title}: {problem}" for problem in problems]


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--jobs", type=harness.count, default=10_000, help="default: 10000")
    parser.add_argument("--shape", action="append", choices=SHAPES, help="default: all")
    parser.add_argument("--no-targets", action="store_true", help="exit with 0 even if a target is missed")
    options = parser.parse_args()
    if options.jobs < 2:
        parser.error("--jobs must be at least 2")
    gc.disable()  # Real jobs do not share a process, and so are not paused by each other's garbage.
    rows, missed = [], []
    with harness.workspace(options.folder) as folder:
        for number, title in enumerate(options.shape or SHAPES):
            with running(folder / str(number)) as cluster:
                found, problems = measure(cluster, title, options.jobs)
            rows += found
            missed += problems
            gc.collect()
    print(
        table(
            [
                f"{options.jobs} jobs",
                "seconds",
                "busiest node's CPU, s",
                "unrelated calls",
                "their p99, ms",
                "longest, ms",
            ],
            rows,
        )
    )
    print("", *[f"missed: {each}" for each in missed] or ["No election, and the unrelated lock was kept."], sep="\n")
    return 1 if missed and not options.no_targets else 0


if __name__ == "__main__":
    sys.exit(main())
