"""Limits the memory of the replicated state, which every node holds in full, by refusing commands that would add to it.

A command that releases a known hold or ends a known wait is always accepted.
"""

from time import monotonic

import structlog

from lockd.access.rules import rule_of
from lockd.logs.rate_limit import RateLimitedLog
from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.serving.errors import Reason, Refused

log = structlog.get_logger("lockd")

WARNING_FRACTION = 0.8
"""The node logs a warning once the state reaches this fraction of its memory limit."""

RESERVE = 1.25
"""Releases and cancellations of requests unknown to this node, which may lag, are accepted up to this multiple of the
limit. So are take-overs, and conversions that add no lock.
"""

RUNS_FRACTION = 0.5
"""Run records may take this fraction of the limit. They last for weeks, and must not leave locks without room."""

RECOUNT_S = 0.1
"""The state's size is recomputed at most this often, in seconds. It can grow only slightly in between."""

LIMIT = "state_bytes_max"
_MIB = 1024 * 1024


class MemoryLimit:
    """Enforces `state_bytes_max`, the limit on the size of the replicated state."""

    def __init__(self, bytes_max: int) -> None:
        """Creates the limit. If `bytes_max` is 0, the size is unlimited."""
        self._bytes_max = bytes_max
        self._log = RateLimitedLog(log)
        self._used = 0
        self._count_at = float("-inf")

    def check(self, command: c.Command, state: State) -> None:
        """Raises Refused if the state is too large to accept this command, which would add a row. It warns near the
        limit.
        """
        if not self._bytes_max:
            return
        if (now := monotonic()) >= self._count_at:
            self._used, self._count_at = state.bytes, now + RECOUNT_S
        used, limit = self._used, self._bytes_max
        if used < WARNING_FRACTION * limit:
            return
        detail = f"{used // _MIB} of {limit // _MIB} MiB"
        if used < limit:
            self._log.warning("the state is close to its memory limit", limit=LIMIT, detail=detail)
            return
        self._log.warning("the state has reached its memory limit; new locks are refused", limit=LIMIT, detail=detail)
        rule = rule_of(command)
        if rule.frees(command, state) or (rule.may_use_reserve(command, state) and used < RESERVE * limit):
            return
        message = (
            f"{LIMIT}: locks, waits, sessions and records use {detail} of memory; nothing was done. "
            "Locks can still be released; try again later"
        )
        raise Refused(Reason.LIMIT_REACHED, message, limit=LIMIT)

    def check_new_run(self, state: State, share: float) -> None:
        """Raises Refused if run records and scheduled jobs have used up this share of their part of the limit."""
        if self._bytes_max and state.run_bytes >= share * RUNS_FRACTION * self._bytes_max:
            raise runs_full(
                f"run records use {state.run_bytes // _MIB} MiB; the limit is {share * RUNS_FRACTION:.0%} of {LIMIT}"
            )


def runs_full(problem: str) -> Refused:
    """Builds the error for a new key that there is no room for."""
    advice = "Forget some, keep them for a shorter time, or raise the limit"
    return Refused(Reason.LIMIT_REACHED, f"runs_max: {problem}; nothing was done. {advice}", limit="runs_max")
