"""Runs the nodes and the client of another checkout of lockd, so that bench/compare.py can measure them in its rounds.

The client needs a process of its own, which is this module's `main()`. That process also starts and stops the nodes.
"""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec
import psutil
import uvloop

from bench import loops
from bench.beside import of_checkout
from bench.loops import NameOf, Window
from bench.services import Service, lockd_services
from tests.support.cluster import running
from tests.support.json_process import JsonProcess, serve


def title_in_checkout(title: str) -> str:
    return f"{title}, in the other checkout"


@dataclass(frozen=True)
class Counterpart:
    """Stands for one of this checkout's services in the other checkout."""

    process: JsonProcess
    own_title: str

    @property
    def title(self) -> str:
        return title_in_checkout(self.own_title)

    async def measure(self, tasks: int, seconds: float, name_of: NameOf) -> Window:
        window = self.process.call(
            "measure", title=self.own_title, tasks=tasks, seconds=seconds, names=name_of.__name__
        )
        return msgspec.convert(window, Window)


@contextmanager
def serving(checkout: Path | None, folder: Path, *, tls: str = "") -> Iterator[JsonProcess | None]:
    """Starts the cluster and the client of a checkout, if there is one, and yields the process that controls them."""
    if checkout is None:
        yield None
        return
    checkout = checkout.resolve()
    command = [sys.executable, "-m", "bench.checkouts", str(checkout), str(folder), tls]
    with JsonProcess(command, environment=os.environ | {"PYTHONPATH": str(checkout / "pyclient")}) as process:
        try:
            process.call("is_ready")
            yield process
        finally:
            process.send(signal.SIGTERM)  # It must stop its nodes, so it is not simply killed.
            psutil.wait_procs([psutil.Process(process.pid)])


@dataclass(frozen=True)
class _Requests:
    services: dict[str, Service]

    def is_ready(self) -> bool:
        return True

    def measure(self, title: str, tasks: int, seconds: float, names: str) -> object:
        window = uvloop.run(loops.measure(self.services[title], tasks, seconds, getattr(loops, names)))
        return msgspec.to_builtins(window)


def main() -> None:
    checkout, folder, tls = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with running(Path(folder), under=of_checkout(Path(checkout)), tls=tls or None) as cluster:
        serve(_Requests({service.title: service for service in lockd_services(cluster)}))


if __name__ == "__main__":
    main()
