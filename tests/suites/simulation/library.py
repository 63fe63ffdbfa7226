"""Connects the Python client library to a simulation, so that everything it does follows from the seed.

The whole asyncio client runs: its lock objects, holds, leases, engine and transport. Only its sources of time and
randomness, its gRPC channels, and what needs a thread or a real event loop are replaced.
"""

import contextlib
import itertools
import logging
from collections.abc import AsyncGenerator, Iterator
from functools import partial
from typing import Any
from unittest.mock import patch

from lockd_client import _transport as blocking
from lockd_client import clock
from lockd_client._async import polling, transport
from lockd_client._engine.engine import Engine
from lockd_client._rpc import calls, channel_pool
from lockd_client._runtime import agents, poller
from lockd_client._runtime.background_log import BackgroundLog
from tests.suites.simulation.channels import Channel, Job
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
    """Makes the clients that are created in this block part of the simulation, and buries all processes at its end."""
    source = ProcessClock(world)

    def seeded_engine(*args: Any, **kwargs: Any) -> Engine:
        seeded: dict[str, Any] = kwargs | {"rng": world.rng.random, "random_bytes": world.rng.randbytes}
        return Engine(*args, **seeded)

    with (
        patch.multiple(clock, _CLOCK=source, _unix_offset=UNIX_START),
        patch.multiple(blocking, Engine=seeded_engine, monotonic=source.read, Job=partial(Job, world)),
        patch.object(blocking, "_OPEN", set()),  # The clients must not finish their releases when Python exits.
        patch.object(transport, "_OPEN", set()),
        patch.object(channel_pool, "Channel", partial(Channel, world, network)),
        patch.multiple(poller, prepare=_do_nothing, wait_until_stopped=_do_nothing),
        patch.object(polling, "attend", _do_nothing),  # A simulated job runs on its process's loop in any case.
        patch.multiple(agents, process_label=lambda: world.current.name, numbers=itertools.count(1)),
        patch.object(calls, "_owner_of", lambda _pid: world.current.name),
        patch.object(transport.AioTransport, "_shutdown_hook", _no_shutdown_hook),  # A simulated loop never ends.
        patch.object(transport.AioTransport, "expect_releases", _do_nothing),
        patch.object(transport.AioTransport, "disconnect_when_idle", _do_nothing),  # Collection ignores the seed.
        patch.object(BackgroundLog, "log", staticmethod(partial(_keep_warning, world))),
        patch("gc.collect", _do_nothing),  # The client calls it after a deadlock, and it would scan all the nodes.
    ):
        try:
            yield
        finally:
            for process in world.processes:
                process.bury()


async def _no_shutdown_hook(_transport: object) -> AsyncGenerator[None]:
    yield


def _keep_warning(world: World, level: int, message: str, _reason: str = "") -> None:
    if level >= logging.WARNING:
        world.current.warnings.append(message)


def _do_nothing(*_args: object) -> None:
    pass
