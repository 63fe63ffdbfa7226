"""Inspects a client's engine to find out whether the manual clock may advance, and how far.

A client that can reach the node finishes its current work in real time, so the clock must wait for it. A partitioned
client makes progress only when the clock advances.
"""

import math
from collections.abc import Callable
from typing import NamedTuple

from lockd_client import now
from lockd_client._engine.engine import Engine
from lockd_client._engine.operation import Link, Operation

Reaches = Callable[[str], bool]
"""A function that returns whether an endpoint currently leads to the node."""


class Activity(NamedTuple):
    """Identifies a piece of a client's work that will finish without the clock advancing."""

    what: object
    name: str

    def __str__(self) -> str:
        return self.name


def activities(engine: Engine, reaches: Reaches) -> frozenset[Activity]:
    """Returns the client's pings and calls that will finish without the clock advancing."""
    pings = [
        Activity(link, f"a status request to {link.endpoint}") for link in engine.links.all if _is_busy(link, reaches)
    ]
    calls = [
        Activity(operation, operation.call.method.path)
        for operation in engine.unfinished
        if _is_in_flight(operation, engine, reaches)
    ]
    return frozenset((*pings, *calls))


def next_due(engine: Engine, reaches: Reaches) -> float:
    """Returns the time of the client's next timer. Liveness pings are left out while it can reach the node."""
    if engine.is_closed:
        return math.inf
    if engine.links.all and all(reaches(link.endpoint) for link in engine.links.all):
        polls = [each.not_before for each in engine.unfinished if each.is_polling and each.not_before > now()]
        return min([engine.leases.next_due(), *polls, *(operation.due() for operation in engine.unfinished)])
    return engine.alarm


def unblock(engine: Engine, reaches: Reaches) -> None:
    """Skips the client's reconnect backoff if the node is reachable, because no time would pass to end it."""
    route = engine.links.picker
    is_backing_off = engine.links.current is None and route.not_before > now()
    if is_backing_off and reaches(route.endpoint) and any(not operation.key for operation in engine.unfinished):
        route.reset_backoff()
        engine.due(now())


def repeat_polls(engine: Engine) -> None:
    """Makes the calls that wait for a holder to stop ask again, because no time would pass to end their pause."""
    if polls := [operation for operation in engine.unfinished if operation.is_polling and operation.not_before > now()]:
        for operation in polls:
            operation.not_before = 0.0
        engine.due(now())


def waits_in_queue(link: Link) -> bool:
    return any(operation.is_parked for operation in link.in_flight.values())


def _is_busy(link: Link, reaches: Reaches) -> bool:
    return bool(link.ping_key or link.wants_ping or link.outbox) and reaches(link.endpoint)


def _is_in_flight(operation: Operation, engine: Engine, reaches: Reaches) -> bool:
    """Returns whether a call can make progress now: it is not queued for a lock, backing off or partitioned."""
    if operation.is_parked or operation.not_before > now():
        return False
    link = operation.link or engine.links.current
    return reaches(operation.call.endpoint or (link.endpoint if link else engine.links.picker.endpoint))
