"""Rate-limits the warnings that unauthenticated peers can cause, so that they cannot fill the disk."""

import time
from typing import Final

import structlog


class RateLimitedLog:
    """Logs each distinct warning at most once a minute, and at most KINDS_MAX distinct warnings a minute."""

    INTERVAL_S: Final = 60.0
    KINDS_MAX: Final = 256

    def __init__(self, log: structlog.stdlib.BoundLogger) -> None:
        self._log = log
        self._logged_at: dict[tuple[object, ...], float] = {}  # oldest first

    def warning(self, event: str, *, detail: str = "", **fields: object) -> None:
        """Logs a warning unless one with the same event and fields was logged recently. `detail` is not compared."""
        now = time.monotonic()
        key = (event, *fields.items())
        if now - self._logged_at.get(key, -self.INTERVAL_S) < self.INTERVAL_S:
            return
        self._logged_at.pop(key, None)
        if len(self._logged_at) >= self.KINDS_MAX:
            oldest = next(iter(self._logged_at))
            if now - self._logged_at[oldest] < self.INTERVAL_S:
                return
            del self._logged_at[oldest]
        self._logged_at[key] = now
        self._log.warning(event, **fields, **({"detail": detail} if detail else {}))
