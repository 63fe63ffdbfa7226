"""Tracks the shortest TTL that a client's holders depend on, which says how promptly its transport must get to run."""

import math
from collections import deque
from collections.abc import Callable

from lockd_client._engine.leases import Lease

TTL_MAX_S = 30
"""A longer TTL, or none, counts as this one. A broken lock passes on after ten seconds, whatever its TTL."""


class ShortestTtl:
    """The shortest TTL of a changing set of leases. It leaves out those that no holder relies on.

    These are the leases whose objects were garbage-collected, and those of managed sessions without a lock.
    """

    def __init__(self) -> None:
        self.seconds = math.inf
        """The TTL in whole seconds, or infinity if there is no such lease."""
        self.has_new_loss = False
        """Whether a lease was lost since the last `refresh()`. Its holder may not have heard yet."""
        self.on_leak: Callable[[], None] = lambda: None
        """A finalizer calls this, in any thread, when the transport should call `refresh()`."""
        self._leaked: deque[Lease] = deque()
        self._leases: dict[int, set[Lease]] = {}  # by TTL
        self._is_closed = False

    def update(self, lease: Lease, *, is_scheduled: bool) -> None:
        """Records that a lease was added to the client's schedule, has changed, or was removed."""
        ttl = int(min(lease.ttl or TTL_MAX_S, TTL_MAX_S))
        leases = self._leases.setdefault(ttl, set())
        has_holder = (lease.renews or lease.outlasts_client) and (not lease.is_managed or lease.has_holds)
        if is_scheduled and has_holder and not self._is_closed:
            leases.add(lease)
            lease.on_leak = self._note_leak
        else:
            leases.discard(lease)

        if not leases:
            del self._leases[ttl]
        self.seconds = min(self._leases, default=math.inf)

    def _note_leak(self, lease: Lease) -> None:
        self._leaked.append(lease)
        self.on_leak()

    def refresh(self) -> bool:
        """Removes the leaked leases, and returns whether any lease was lost since the last call."""
        while self._leaked:
            self.update(self._leaked.popleft(), is_scheduled=False)
        had_loss = self.has_new_loss
        self.has_new_loss = False
        return had_loss

    def note_loss(self, lease: Lease) -> None:
        """Records a loss, before the lease is removed."""
        self.has_new_loss |= any(lease in leases for leases in self._leases.values())

    def clear(self) -> None:
        self._leases.clear()
        self.seconds = math.inf

    def close(self) -> None:
        """Stops counting leases, because a closed client neither renews them nor hears of breaks."""
        self._is_closed = True
        self.has_new_loss = False
        self.clear()
