"""Runs the nodes and the client of another checkout of lockd, so that a benchmark can measure them in its rounds.

The client needs a process of its own, which is this module's `main()`. That process also starts and stops the nodes.
"""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Coroutine, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import psutil
import uvloop

from bench import harness, loops
from bench.gaps import FAULTS, gap_of_lockd
from bench.loops import Window
from bench.services import CALL_S, LockdRedisPort, LockdSingleCalls, Service, lockd_services
from bench.slices import ProcessSlices, Slices, in_slices
from bench.workers import NameOf
from tests.suites.redis_clients.nodes import RedisCluster, running_with_redis
from tests.support.cluster import Cluster, running
from tests.support.json_process import JsonProcess, serve

_PROGRAM = "from lockd_client import LockdClient; from bench.checkouts import main; main()"
"""The client is imported first, because older ones set defaults that gRPC reads when it is imported."""


def of_checkout(folder: Path) -> list[str]:
    """Returns a wrapper command that runs the code in this folder with the current dependencies."""
    return ["env", "-C", str(folder), f"PYTHONPATH={folder}:{folder / 'pyclient'}"]


@dataclass(frozen=True)
class Counterpart:
    """Stands for one of this checkout's services in the other checkout."""

    process: JsonProcess
    own_title: str

    @property
    def title(self) -> str:
        return f"{self.own_title}, in the other checkout"

    async def measure(self, tasks: int, seconds: float, name_of: NameOf) -> Window:
        window = self.process.call(
            "measure", title=self.own_title, tasks=tasks, seconds=seconds, names=name_of.__name__
        )
        return msgspec.convert(window, Window)


@contextmanager
def serving(checkout: Path, folder: Path, *, tls: str = "") -> Iterator[JsonProcess]:
    """Starts the cluster and the client of a checkout, and yields the process that controls them."""
    checkout = checkout.resolve()
    command = [sys.executable, "-c", _PROGRAM, str(checkout), str(folder), tls]
    with JsonProcess(command, environment=os.environ | {"PYTHONPATH": str(checkout / "pyclient")}) as process:
        try:
            process.call("is_ready")
            yield process
        finally:
            process.send(signal.SIGTERM)  # It must stop its nodes, so it is not simply killed.
            psutil.wait_procs([psutil.Process(process.pid)], CALL_S)


class _Requests:
    """Serves the requests of the measuring process. The clients' event loop keeps running between them."""

    def __init__(self, cluster: Cluster) -> None:
        services = list[Service]([*lockd_services(cluster), LockdSingleCalls(cluster)])
        if isinstance(cluster, RedisCluster):
            services.append(LockdRedisPort(cluster))
        self._cluster, self._services = cluster, {service.title: service for service in services}
        self._opened, self._loop = AsyncExitStack(), uvloop.new_event_loop()
        self._slices: Slices | ProcessSlices
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def is_ready(self) -> bool:
        return True

    def measure(self, title: str, tasks: int, seconds: float, names: str) -> object:
        window = self._run(loops.measure(self._services[title], tasks, seconds, getattr(loops, names)))
        return msgspec.to_builtins(window)

    def open(self, title: str, tasks: int, names: str) -> None:
        slices = in_slices(self._services[title], tasks, getattr(loops, names))
        self._slices = self._run(self._opened.enter_async_context(slices))

    def run_slice(self, seconds: float) -> float:
        return self._run(self._slices.run(seconds))

    def close(self) -> None:
        self._run(self._opened.aclose())

    def gap(self, fault: str) -> float:
        """Measures one failover, and returns once the cluster is quiet again."""
        seconds = gap_of_lockd(self._cluster, FAULTS[fault])
        self._cluster.wait_until_healthy()
        return seconds


def main() -> None:
    checkout, folder, tls = sys.argv[1:]
    harness.exit_on_sigterm()

    def under(_id: int) -> list[str]:
        return of_checkout(Path(checkout))

    has_redis_port = not tls and Path(checkout, "lockd", "redis_port").is_dir()
    with (running_with_redis if has_redis_port else running)(Path(folder), under=under, tls=tls or None) as cluster:
        serve(_Requests(cluster))
