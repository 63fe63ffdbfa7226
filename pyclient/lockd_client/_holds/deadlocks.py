"""Tells real deadlocks from cycles that include a hold which its agent has already given up.

The cluster counts a hold as its agent's until it is released. The release may still be on its way when the agent makes
its next request, for example after a cancelled call. A lock object repeats such a request once before it raises.

The cluster does not know that a `lockd run` waits for its command, so the command looks for that deadlock itself.
"""

import gc
import json
import os
from contextlib import suppress

from lockd_client._holds.session_state import Driver
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Flow
from lockd_client.errors import DeadlockError
from lockd_client.values import CycleLink, LockAnswer

ROUND_TRIPS_MAX = 3
"""Undoing a call takes at most this many round trips: the call itself, its Cancel and an Unlock."""
RETRY_WAIT_S = 0.1
"""The repeated request may wait at least this long, because only a request that may wait is checked for deadlocks."""

_HELD_BY_RUN = (
    "Waiting for this lock would cause a deadlock, because the `lockd run` around this program holds {!r}. Take the "
    "lock either in the program or with `lockd run`, but not in both."
)


def enclosing_runs() -> tuple[str, list[tuple[str, int]]]:
    """Returns the marker of the enclosing `lockd run`, and the agent and token of each one, outermost first.

    A daemon inherits the variable too, but no run waits for it. It is recognised by its different session.
    """
    if value := os.environ.get("LOCKD_PARENT_RUN"):
        with suppress(ValueError, LookupError, TypeError):  # Another version has written it.
            parent = json.loads(value)
            if parent["session"] == os.getsid(0) and parent["holds"]:
                return str(parent["marker"]), [(str(agent), int(token)) for agent, token in parent["holds"]]
    return "", []


def check_enclosing_runs(refusal: LockAnswer, agent: str) -> None:
    """Raises DeadlockError if a request could be granted only after an enclosing `lockd run` has ended."""
    _, holds = enclosing_runs()
    outer = [holder for holder in refusal.holders if (holder.agent, holder.token) in holds]
    may_get_other_slots = len(outer) < len(refusal.holders) or refusal.waiters
    for holder in outer:
        if not (holder.held_slots and may_get_other_slots):
            cycle = [CycleLink("", 0, agent, holder.name)]
            raise DeadlockError._with_advice(_HELD_BY_RUN.format(holder.name), cycle)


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
