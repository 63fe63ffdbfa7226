"""Rate-limits the warnings that unauthenticated peers can cause, so that they cannot fill the disk."""

import time
from typing import Final

import structlog


class Complaints:
    """Logs each distinct warning at most once a minute, and at most KINDS_MAX distinct warnings a minute."""

    INTERVAL_S: Final = 60.0
    KINDS_MAX: Final = 256

    def __init__(self, log: structlog.stdlib.BoundLogger) -> None:
        self._log = log
        self._said: dict[tuple[object, ...], float] = {}  # oldest first

    def say(self, event: str, *, detail: str = "", **who_and_why: object) -> None:
        """Logs a warning unless one with the same event and fields was logged recently. `detail` is not compared."""
        now = time.monotonic()
        key = (event, *who_and_why.items())
        if now - self._said.get(key, -self.INTERVAL_S) < self.INTERVAL_S:
            return
        self._said.pop(key, None)
        if len(self._said) >= self.KINDS_MAX:
            oldest = next(iter(self._said))
            if now - self._said[oldest] < self.INTERVAL_S:
                return
            del self._said[oldest]
        self._said[key] = now
        self._log.warning(event, **who_and_why, **({"detail": detail} if detail else {}))
