"""How much memory the replicated state may take. Every node has all of it, so what is new is refused in time.

What frees a hold or ends a wait is always taken in.
"""

from time import monotonic

import structlog

from lockd.access.errors import Reason, Refused
from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.rate_limited_log import Complaints

log = structlog.get_logger("lockd")

WARNED_FROM = 0.8
"""Of the bound: from here on the log says so."""

RESERVE = 1.25
"""Times the bound, for requests to free or to cancel what this node does not know of: it may lag."""

COUNTED_S = 0.1
"""So often it is counted. What comes meanwhile is a small part of any bound."""

LIMIT = "state_bytes_max"
_MIB = 1024 * 1024


class Memory:
    def __init__(self, bytes_max: int) -> None:
        """bytes_max: 0 for no bound."""
        self._bytes_max = bytes_max
        self._complaints = Complaints(log)
        self._used = 0
        self._count_at = float("-inf")
        self.roomy_until = float("-inf") if bytes_max else float("inf")
        """Until then is_roomy() need not be asked."""

    def is_roomy(self, state: State) -> bool:
        """Whether the bound is so far that nothing has to be said."""
        if not self._bytes_max:
            return True
        now = monotonic()
        if now >= self._count_at:
            self._used, self._count_at = state.bytes, now + COUNTED_S
            if self._used < WARNED_FROM * self._bytes_max:
                self.roomy_until = self._count_at
        return self._used < WARNED_FROM * self._bytes_max

    def check(self, command: c.Command, state: State) -> None:
        """Of a command that leaves something in the state. Raises Refused."""
        if self.is_roomy(state):
            return
        used, bound = self._used, self._bytes_max
        detail = f"{used // _MIB} of {bound // _MIB} MiB"
        if used < bound:
            self._complaints.say("the state will soon have no room for new locks", limit=LIMIT, detail=detail)
            return
        self._complaints.say("the state has no room for new locks", limit=LIMIT, detail=detail)
        if _frees(command, state) or (isinstance(command, c.Release | c.Cancel) and used < RESERVE * bound):
            return
        what = (
            f"{LIMIT}: locks, waits, sessions and remembered requests take {detail} of memory; nothing was done. "
            "Locks can still be released; try again later"
        )
        raise Refused(Reason.LIMIT_REACHED, what, limit=LIMIT)


def _frees(command: c.Command, state: State) -> bool:
    """Whether it is about a hold or a wait that this node knows."""
    match command:
        case c.Release():
            tokens = (command.token,) if command.token else state.lock(command.name).holders
            holds = [state.holds[token] for token in tokens if token in state.holds]
            return any(command.force or hold.key.caller == command.request.key.caller for hold in holds)
        case c.Cancel():
            return command.key in state.records
    return False
