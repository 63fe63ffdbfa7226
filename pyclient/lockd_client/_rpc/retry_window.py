"""Lets a caller that waits for a lock keep trying through an outage, instead of failing after the client's timeout."""

import math
from collections.abc import Generator
from typing import Any, Protocol

from lockd_client._runtime.decorated import is_in_decorated_call


class _Session(Protocol):
    is_lost: bool


class RetryWindow:
    """Says how long the calls of one `acquire()` are retried, usually only once the client has reached a node.

    A wait without a time limit is the default, so its caller may not expect to hang while the cluster is down. For such
    a wait, `is_active` is set only when a node queues the request. A call ends early if its `session` is lost.

    A scheduled run has no second chance, and a command with `--wait` has a new client. Both clear `needs_contact`, to
    keep trying before any node has responded. A scheduled run gives up at the time `queued_by` unless a node has queued
    its request.
    """

    __slots__ = ("end", "is_active", "needs_contact", "queued_by", "session")

    def __init__(
        self, end: float, *, is_requested: bool = False, needs_contact: bool = True, queued_by: float = math.inf
    ) -> None:
        self.end = end
        self.is_active = is_requested or end < math.inf
        self.needs_contact = needs_contact
        self.queued_by = queued_by
        self.session: _Session | None = None

    def on_queued(self) -> None:
        """Makes the calls last until the end of the wait, now that a node has queued the request."""
        self.is_active, self.queued_by = True, math.inf

    @property
    def has_lost_session(self) -> bool:
        return self.session is not None and self.session.is_lost

    def apply_to[T](self, flow: Generator[Any, Any, T]) -> Generator[Any, Any, T]:
        """Runs a flow that needs no open session, and gives this window to each of its calls."""
        self.session = None
        try:
            call = next(flow)
            while True:
                call.retry_window = self
                call.is_essential = is_in_decorated_call()
                try:
                    answer = yield call
                except BaseException as error:  # noqa: BLE001  # the flow handles or re-raises it
                    call = flow.throw(error)
                else:
                    call = flow.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result
