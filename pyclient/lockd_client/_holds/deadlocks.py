"""Tells real deadlocks from cycles that include a hold which its agent has already given up.

The cluster counts a hold as its agent's until it is released. The release may still be on its way when the agent makes
its next request, for example after a cancelled call. A lock object repeats such a request once before it raises.
"""

import gc

from lockd_client._holds.session_state import Driver
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Flow
from lockd_client.errors import DeadlockError

ROUND_TRIPS_MAX = 3
"""Undoing a call takes at most this many round trips: the call itself, its Cancel and an Unlock."""
RETRY_WAIT_S = 0.1
"""The repeated request may wait at least this long, because only a request that may wait is checked for deadlocks."""


def collect_abandoned_holders(error: DeadlockError) -> None:
    """Finalizes unreachable generators if an agent seems to wait for itself, because one of them may hold the lock."""
    if len(error.cycle) == 1:
        gc.collect()  # noqa: TID251  # An unreachable generator may hold the lock.


def has_released_since(driver: Driver, time: float, name: str) -> Flow[bool]:
    """Waits for the client's pending releases, and returns whether any release has ended since `time`.

    It waits by reading the lock `name`, because a read is answered after the calls that were sent before it.
    """
    for _ in range(ROUND_TRIPS_MAX):
        with driver.locked_engine() as engine:
            if not any(operation.call.method in (methods.UNLOCK, methods.CANCEL) for operation in engine.unfinished):
                return engine.last_release >= time
        yield calls.is_locked(name)
    return True
