"""Counts the Python function calls that one acquire() makes in the client and in the nodes.

It starts one node and then three on loopback, and traces every process. "On the path" counts the calls between the
start of an acquire() and its return. "In total" adds deferred and batched work. Other load on the machine hardly
affects these figures.
"""

import argparse
import asyncio
import json
import os
import runpy
import signal
import sys
import tempfile
import threading
import time
from bisect import bisect_left
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType
from typing import NamedTuple

HERE = Path(__file__).resolve().parent.parent
ROOT = Path(os.environ.get("STEPS_CHECKOUT", HERE))
OURS = (str(ROOT / "lockd") + os.sep, str(ROOT / "pyclient" / "lockd_client") + os.sep)
WITHIN_S = 20.0
IDLE_S = 1.0

Calls = dict[str, int]
"""Maps each function, as `file:line name`, to the number of times it was called."""

Trace = list[tuple[float, str]]
"""A list of calls, each with its time.monotonic() reading, which all processes share."""

Span = tuple[float, float]


class Counts(NamedTuple):
    on_path: Calls
    in_total: Calls


class Tracing:
    """Records the function calls of the thread that calls start(), and of all threads started later."""

    def __init__(self) -> None:
        self._calls: list[tuple[float, CodeType]] = []

    def start(self) -> None:
        threading.setprofile(self._profile)
        sys.setprofile(self._profile)

    def stop(self) -> Trace:
        """Stops tracing, and returns the calls of lockd's own functions, without generated code."""
        sys.setprofile(None)
        threading.setprofile(None)
        calls, self._calls = self._calls, []
        names = {
            code: f"{os.path.relpath(code.co_filename, ROOT)}:{code.co_firstlineno} {code.co_qualname}"
            for code in {code for _, code in calls}
            if not code.co_filename.endswith("_pb2.py")
        }
        return sorted((at, names[code]) for at, code in calls if code in names)

    def _profile(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(OURS):
            self._calls.append((time.monotonic(), frame.f_code))


# ---- in the node's process


def run_node(out: Path, arguments: list[str]) -> None:
    """Runs `python -m lockd ...` under tracing, and writes the trace to `out` on SIGUSR2."""
    tracing = Tracing()

    def write(_number: int, _frame: object) -> None:
        new = out.with_suffix(".new")
        new.write_text(json.dumps(tracing.stop()))
        new.replace(out)

    signal.signal(signal.SIGUSR2, write)
    sys.argv = arguments[2:]
    tracing.start()
    runpy.run_module("lockd", run_name="__main__", alter_sys=True)


def trace_of(pid: int, out: Path) -> Trace:
    os.kill(pid, signal.SIGUSR2)
    end = time.monotonic() + WITHIN_S
    while not out.exists():
        assert time.monotonic() < end, f"{out} was not written"
        time.sleep(0.01)
    return [(at, name) for at, name in json.loads(out.read_text())]


# ---- in the client's process


def within(trace: Trace, span: Span) -> Counter[str]:
    first, last = (bisect_left(trace, (at, "")) for at in span)
    return Counter(name for _, name in trace[first:last])


def counts(trace: Trace, acquires: list[Span]) -> Counts:
    """Returns the calls per acquire(). The process must be idle for IDLE_S before the first and after the last.

    Timers fire during only some acquisitions, so a call counts as on the path if at least three in four make it.
    """
    each = [within(trace, span) for span in acquires]
    on_path = {name: sorted(one[name] for one in each)[len(each) // 4] for name in sum(each, Counter())}
    begin, end = acquires[0][0], acquires[-1][1] + IDLE_S
    idle, share = within(trace, (begin - IDLE_S, begin)), (end - begin) / IDLE_S
    caused = {name: (calls - share * idle[name]) / len(each) for name, calls in within(trace, (begin, end)).items()}
    return Counts(
        {name: calls for name, calls in on_path.items() if calls},
        {name: round(calls) for name, calls in caused.items() if round(calls) > 0},
    )


async def trace_asyncio_client(endpoint: str, times: int) -> tuple[Trace, list[Span]]:
    from lockd_client import AsyncLockdClient

    tracing, acquires = Tracing(), []
    async with AsyncLockdClient(endpoints=[endpoint]) as client:
        locks = [client.lock(f"steps/{number}") for number in range(times + 1)]
        await locks[0].acquire()
        tracing.start()
        await asyncio.sleep(1.1 * IDLE_S)
        for lock in locks[1:]:
            begin = time.monotonic()
            acquired = await lock.acquire()
            acquires.append((begin, time.monotonic()))
            assert acquired
        await asyncio.sleep(IDLE_S)
        trace = tracing.stop()
        for lock in locks:
            await lock.release()
    return trace, acquires


def trace_blocking_client(endpoint: str, times: int) -> tuple[Trace, list[Span]]:
    from lockd_client import LockdClient

    tracing, acquires = Tracing(), []
    tracing.start()
    with LockdClient(endpoints=[endpoint]) as client:
        locks = [client.lock(f"steps/{number}") for number in range(times + 1)]
        locks[0].acquire()
        time.sleep(1.1 * IDLE_S)
        for lock in locks[1:]:
            begin = time.monotonic()
            acquired = lock.acquire()
            acquires.append((begin, time.monotonic()))
            assert acquired
        time.sleep(IDLE_S)
        trace = tracing.stop()
        for lock in locks:
            lock.release()
    return trace, acquires


def measure(folder: Path, size: int, times: int) -> dict[str, Counts]:
    """Returns the counts for each process in a cluster of this size. The clients are traced only with one node."""
    from tests.support.cluster import running

    outs = {id: folder / f"calls{id}of{size}.json" for id in range(1, size + 1)}
    with running(folder / str(size), size, under=lambda id: [sys.executable, __file__, "--node", str(outs[id])]) as up:
        leader = up.wait_until_healthy()
        endpoint, found = up.nodes[leader].endpoint, {}
        trace, acquires = asyncio.run(trace_asyncio_client(endpoint, times))
        if size == 1:
            found = {
                "asyncio client": counts(trace, acquires),
                "blocking client": counts(*trace_blocking_client(endpoint, times)),
            }
        nodes = {"single node": leader} if size == 1 else {"leader of three": leader, "follower": up.others(leader)[0]}
        for title, id in nodes.items():
            found[title] = counts(trace_of(up.nodes[id].pid, outs[id]), acquires)
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--times", type=int, default=200, help="the number of acquisitions; default: 200")
    parser.add_argument("--list", action="store_true", help="also list the functions on the path, in call order")
    parser.add_argument("--checkout", type=Path, help="measure this checkout instead")
    arguments = parser.parse_args()
    if arguments.times < 1:
        parser.error("--times must be at least 1")
    if arguments.checkout:
        os.environ["STEPS_CHECKOUT"] = str(arguments.checkout.resolve())
        listing = ["--list"] if arguments.list else []
        os.execv(sys.executable, [sys.executable, __file__, "--times", str(arguments.times), *listing])
    with tempfile.TemporaryDirectory(prefix="lockd-bench-") as scratch:
        found = measure(Path(scratch), 1, arguments.times) | measure(Path(scratch), 3, arguments.times)
    print("| one acquire() | calls on the path | calls in total |\n| --- | ---: | ---: |")
    for title, (on_path, in_total) in found.items():
        print(f"| {title} | {sum(on_path.values())} | {sum(in_total.values())} |")
    if arguments.list:
        for title, (calls, _) in found.items():
            print(f"\n{title}:", *(f"{number:4} {name}" for name, number in calls.items()), sep="\n")
    return 0


if __name__ == "__main__":
    sys.path[:0] = [str(ROOT), str(ROOT / "pyclient")]
    if sys.argv[1:2] == ["--node"]:
        run_node(Path(sys.argv[2]), sys.argv[3:])
    else:
        sys.exit(main())
