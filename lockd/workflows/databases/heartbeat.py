"""Lets long-running work check for cancellation and report its progress at regular intervals."""

import time
from collections.abc import Callable


class Heartbeat:
    """Calls `check` and reports progress, at most once every `every` seconds. `check` raises to stop the work."""

    def __init__(
        self,
        check: Callable[[], None] = lambda: None,
        progress: Callable[[float], None] = lambda _share: None,
        every: float = 1.0,
    ) -> None:
        self.check = check
        self._progress, self._every = progress, every
        self._next = time.monotonic() + every
        self._share = 0.0

    def beat(self, share: float = 0.0) -> None:
        """Notes that this share of the work (0.0 to 1.0) is done. The reported share never decreases."""
        self._share = min(max(share, self._share), 1.0)
        if time.monotonic() < self._next:
            return
        self.check()
        self._progress(self._share)
        self._next = time.monotonic() + self._every
