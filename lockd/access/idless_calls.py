"""Calls without a request id, and how a node gets rid of them before it goes.

A caller cannot repeat such a call to learn its outcome. gRPC's server cancels the calls that have just arrived when it
closes, and gives no reason. So a node first answers them with STOPPING for a while, and their callers go elsewhere.
"""

import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from lockd.access.errors import Reason, Refused
from lockd.machine import commands as c

QUIET_S = 0.5
"""Without such a call for so long, their callers count as gone."""

WAIT_MAX_S = 1.5
"""How long a removal waits for that. Clients give an attempt 2.5 s."""

TURNED_AWAY_S = 5.0
"""A node that was not removed after all takes such calls again after this time."""

OWN_ASKED = b"\x00"
"""In place of a digest: nobody can use the id for another request."""

NOT_AFTER_MS = 240_000
"""How long an id may be new, counted from the cluster's clock as this node has it."""


def own_request(call: c.Call, caller: str, clock_ms: int) -> c.Request:
    """caller: whose request it is. Nobody can guess its id: the node's life has a number by chance."""
    id = call.life.to_bytes(8, "big") + call.number.to_bytes(8, "big")
    return c.Request(c.Key(caller, c.FREE_ID + id), OWN_ASKED, clock_ms + NOT_AFTER_MS)


def has_own_id(command: c.Command) -> bool:
    request = c.request_of(command)
    return request is not None and request.asked == OWN_ASKED


def with_new_id(command: c.Command, call: c.Call, clock_ms: int) -> c.Command:
    """The same, under another call and id."""
    request = c.request_of(command)
    assert request is not None
    return replace(command, call=call, request=own_request(call, request.key.caller, clock_ms))


class Unrepeatable:
    def __init__(self) -> None:
        self._in_work = 0
        self._ended_at = self._refused_until = -math.inf

    @contextmanager
    def call(self) -> Iterator[None]:
        """The context of one such call. Raises Refused while they are turned away."""
        self._in_work += 1
        try:
            if time.monotonic() < self._refused_until:
                raise Refused(Reason.STOPPING, "this node is being removed; nothing was done")
            yield
        finally:
            self._in_work -= 1
            self._ended_at = time.monotonic()

    @property
    def is_quiet(self) -> bool:
        """Whether no such call is in work, and none was answered or refused lately."""
        return not self._in_work and time.monotonic() >= self._ended_at + QUIET_S

    async def turn_away(self) -> None:
        """Refuses new calls for TURNED_AWAY_S. Returns when it is quiet, or after WAIT_MAX_S."""
        began = time.monotonic()
        self._refused_until = began + TURNED_AWAY_S
        while True:
            if self.is_quiet or time.monotonic() >= began + WAIT_MAX_S:
                return
            await asyncio.sleep(0.01)

    def take_again(self) -> None:
        """The node stays."""
        self._refused_until = -math.inf
