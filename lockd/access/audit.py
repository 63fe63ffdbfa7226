"""Writes the audit log: one line for each administrative action, and rate-limited lines for denied callers.

A line never contains a secret. An access token from cluster.yml is identified only by a short digest of its hash. A
broken hold is also published as a lock event.
"""

from collections import Counter, deque
from time import monotonic

import structlog

from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.rules import rule_of
from lockd.logs.rate_limit import RateLimitedLog
from lockd.logs.setup import AUDIT_LOGGER
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.raft.errors import RaftError

log = structlog.get_logger(AUDIT_LOGGER)

_DENIED = (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED)

RECENT_MINUTES = 5


def log_command(command: c.Command, outcome: o.Outcome | RaftError, peer: str, identity: str, credential: str) -> None:
    """Logs an audited command with its outcome. The node that received the call does this once."""
    describe = rule_of(command).audit
    entry = describe(command, outcome) if describe else None
    if entry is None:
        return
    event, succeeded, fields = entry
    if succeeded:
        result = "done"
    elif isinstance(outcome, o.Refusal):
        result = outcome.name
    else:
        result = type(outcome).__name__
    log.info(event, **{"outcome": result, "identity": identity, "credential": credential, "peer": peer, **fields})


def log_action(event: str, outcome: str, caller: Caller, **fields: object) -> None:
    """Logs an administrative action that does not go through the Raft log. `outcome` is "done" or describes the
    failure.
    """
    log.info(event, outcome=outcome, identity=caller.identity, credential=caller.credential, peer=caller.peer, **fields)


class Refusals:
    """Counts the calls refused since the process started, and logs each denied caller at most once a minute."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """The number of refusals, by the name of the limit that was reached, or else by reason."""
        self._minutes: deque[tuple[float, Counter[str]]] = deque(maxlen=RECENT_MINUTES)
        self._log = RateLimitedLog(log)

    @property
    def recent(self) -> Counter[str]:
        """The part of `counts` that is from the last RECENT_MINUTES minutes, including the current one."""
        too_old = monotonic() // 60 - RECENT_MINUTES
        return sum((counts for minute, counts in self._minutes if minute > too_old), Counter())

    def record(self, refused: Refused, peer: str, identity: str = "") -> None:
        """Counts one refusal, and logs it if access was denied. `peer` is the caller's address and port in gRPC's
        format.
        """
        self.count(refused.limit or refused.reason.name)
        if refused.reason in _DENIED:
            host = peer.rpartition(":")[0]
            fields = {"reason": refused.reason.name, "identity": identity, "peer": host}
            self._log.warning("access denied", detail=str(refused), **fields)

    def count(self, cause: str) -> None:
        minute = monotonic() // 60
        if not self._minutes or self._minutes[-1][0] != minute:
            self._minutes.append((minute, Counter()))
        self.counts[cause] += 1
        self._minutes[-1][1][cause] += 1
