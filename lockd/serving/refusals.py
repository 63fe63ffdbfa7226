"""Counts refused calls, and writes denied callers to the audit log."""

from collections import Counter, deque
from time import monotonic

import structlog

from lockd.logs.rate_limit import RateLimitedLog
from lockd.logs.setup import AUDIT_LOGGER
from lockd.serving.errors import Reason, Refused

log = structlog.get_logger(AUDIT_LOGGER)

_DENIED = (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED)

RECENT_MINUTES = 5


class Refusals:
    """Counts the calls refused since the process started, and logs each denied caller at most once a minute."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """The number of refusals, by the name of the limit that was reached, or else by reason."""
        self._minutes: deque[tuple[float, Counter[str]]] = deque(maxlen=RECENT_MINUTES)
        self._log = RateLimitedLog(log)
        self._limits_log = RateLimitedLog(structlog.get_logger("lockd"))

    @property
    def recent(self) -> Counter[str]:
        """The part of `counts` that is from the last RECENT_MINUTES minutes, including the current one."""
        too_old = monotonic() // 60 - RECENT_MINUTES
        return sum((counts for minute, counts in self._minutes if minute > too_old), Counter())

    def record(self, refused: Refused, peer: str, identity: str = "") -> None:
        """Counts one refusal, and logs it if access was denied or a limit was reached. `peer` is the caller's address
        and port in gRPC's format.
        """
        self.count(refused.limit or refused.reason.name)
        if refused.reason in _DENIED:
            host = peer.rpartition(":")[0]
            fields = {"reason": refused.reason.name, "identity": identity, "peer": host}
            self._log.warning("access denied", detail=str(refused), **fields)
        elif refused.limit and refused.reason in (Reason.LIMIT_REACHED, Reason.NODE_FULL):
            self._limits_log.warning("a limit has refused a call", limit=refused.limit, detail=str(refused))

    def count(self, cause: str) -> None:
        minute = monotonic() // 60
        if not self._minutes or self._minutes[-1][0] != minute:
            self._minutes.append((minute, Counter()))
        self.counts[cause] += 1
        self._minutes[-1][1][cause] += 1
