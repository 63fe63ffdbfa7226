"""Connects the Python client library to a simulation, so that everything it does follows from the seed.

The whole asyncio client runs: its lock objects, holds, leases, engine and transport. Only its sources of time and
randomness, its gRPC channels, and what needs a thread or a real event loop are replaced.
"""

import contextlib
import itertools
from collections.abc import AsyncGenerator, Iterator
from typing import Any
from unittest.mock import patch

from lockd_client import clock
from lockd_client._async import transport
from lockd_client._async.forks import FORKS
from lockd_client._async.watchdog import Watchdog
from lockd_client._engine.engine import Engine
from lockd_client._rpc import calls
from lockd_client._runtime import agents
from lockd_client._runtime.background_log import BackgroundLog
from tests.suites.simulation.channels import Channel
from tests.suites.simulation.network import Network
from tests.suites.simulation.node import UNIX_START
from tests.suites.simulation.world import World


class ProcessClock:
    """Reads the clock of whichever process is running."""

    def __init__(self, world: World) -> None:
        self._world = world

    def read(self) -> float:
        return self._world.current.time()


@contextlib.contextmanager
def simulated_library(world: World, network: Network) -> Iterator[None]:
    """Makes the clients that are created in this block part of the simulation, and buries all processes at its end.

    A client that outlived the block would take its simulated loop for a blocked one, and go on in real threads.
    """
    source = ProcessClock(world)
    transports: set[transport.AioTransport] = set()

    def seeded_engine(*args: Any, **kwargs: Any) -> Engine:
        return Engine(*args, **kwargs | {"rng": world.rng.random, "random_bytes": world.rng.randbytes})

    with (
        patch.multiple(clock, _CLOCK=source, _unix_offset=UNIX_START),
        patch.multiple(transport, Engine=seeded_engine, monotonic=source.read),
        patch.object(transport, "_OPEN", transports),  # The clients must not finish their releases when Python exits.
        patch("lockd_client._rpc.channels.HAS_FORK_SUPPORT", False),  # Only grpc.aio runs without threads.
        patch("grpc.aio.insecure_channel", lambda address, **_options: Channel(world, network, address)),
        patch.multiple(agents, process_label=lambda: world.current.name, _numbers=itertools.count(1)),
        patch.object(calls, "_owner_of", lambda _pid: world.current.name),
        patch.object(transport.AioTransport, "_shutdown_hook", _no_shutdown_hook),  # A simulated loop never ends.
        patch.object(transport.AioTransport, "expect_releases", _do_nothing),
        patch.object(transport.AioTransport, "disconnect_when_idle", _do_nothing),  # Collection ignores the seed.
        patch.object(Watchdog, "wake", _do_nothing),  # A pause stops the whole process, so no thread could step in.
        patch.object(BackgroundLog, "warning", lambda _log, message: world.current.warnings.append(message)),
        patch.object(FORKS, "begin", _do_nothing),
        patch("gc.collect", _do_nothing),  # The client calls it after a deadlock, and it would scan all the nodes.
    ):
        try:
            yield
        finally:
            for process in world.processes:
                process.bury()
            for each in transports:
                each._stop_watch()


async def _no_shutdown_hook(_transport: object) -> AsyncGenerator[None]:
    yield


def _do_nothing(*_args: object) -> None:
    pass
