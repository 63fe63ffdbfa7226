"""Lists the workloads that a trial can choose from, and starts them in the client processes."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from typing import Any, NamedTuple

from lockd_client import LockdError
from tests.suites.faults.workloads import commands, crontabs, holders, modes, redis_port, runs, turns, watches
from tests.suites.faults.workloads.host import RELIABLE, UNLUCKY, UNLUCKY_TTL_S, ClientHost, lockd_http
from tests.support.load import Workload


class Kind(NamedTuple):
    """A kind of workload, and the indexes of the client hosts that run it."""

    open: Callable[[ClientHost], AbstractAsyncContextManager[Workload]]
    hosts: tuple[int, ...] = (*RELIABLE, UNLUCKY)
    is_default: bool = True
    """Whether a trial has this workload without naming it."""


WORKLOADS = {
    "watches": Kind(watches.watches, RELIABLE),  # The watches start first, so that they see every waiter arrive.
    "steady": Kind(turns.steady, RELIABLE),
    "races": Kind(turns.races, RELIABLE),
    "releases": Kind(turns.releases, RELIABLE),
    "blocking": Kind(turns.blocking),
    "asyncio": Kind(turns.tasks),
    "http": Kind(turns.http),
    "waiters": Kind(turns.waiters),
    "semaphores": Kind(modes.semaphores),
    "conversions": Kind(modes.conversions, RELIABLE),
    "runs": Kind(runs.runs),
    "redis": Kind(redis_port.redis),
    "commands": Kind(commands.commands),
    "holders": Kind(holders.holders),
    "crontabs": Kind(crontabs.crontabs, RELIABLE[:1], is_default=False),  # It would slow the others down too much.
}


@asynccontextmanager
async def open_workload(index: int, name: str, **settings: Any) -> AsyncIterator[Workload]:
    """Opens a workload by its name. The settings are the fields of `ClientHost`."""
    host = ClientHost(index, **settings)
    tolerated: tuple[type[Exception], ...] = ()
    if index == UNLUCKY:
        host = replace(host, ttl=UNLUCKY_TTL_S)
        tolerated = (LockdError, lockd_http().LockdError, commands.CommandFailed)
    async with WORKLOADS[name].open(host) as workload:
        callers = {f"{caller} on host {index}": function for caller, function in workload.callers.items()}
        yield replace(workload, callers=callers, tolerated=tolerated)
