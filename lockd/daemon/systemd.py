"""Reports a node's readiness, liveness and status to systemd through the sd_notify protocol.

systemd sets NOTIFY_SOCKET for units of Type=notify. WATCHDOG_USEC is how long it waits for a keep-alive ping before it
kills the node. Without these variables, nothing is sent.
"""

import contextlib
import os
import socket
from collections.abc import Callable, Mapping

from lockd.metrics.health import Checks, all_hold

BEATS = 3
"""The number of keep-alive pings that are sent within one watchdog timeout."""


class Supervisor:
    """Sends systemd notifications based on the node's liveness and readiness checks."""

    def __init__(self, environment: Mapping[str, str], live: Callable[[], Checks], ready: Callable[[], Checks]) -> None:
        self._place = environment.get("NOTIFY_SOCKET", "")
        self._live, self._ready = live, ready
        is_for_us = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._pause_s = int(environment.get("WATCHDOG_USEC", 0)) / 1e6 / BEATS if is_for_us else 0.0
        self._beat_at = float("-inf")
        self._status, self._is_ready = "", False

    def look(self, now: float) -> None:
        """Sends the notifications that are due. `now` is monotonic time, in seconds.

        Call this regularly from the event loop, so that the watchdog fires if the loop hangs.
        """
        if not self._place:
            return
        if self._pause_s and now - self._beat_at >= self._pause_s and all_hold(self._live()):
            self._beat_at = now
            self._tell("WATCHDOG=1")
        wrong = [f"{name}: {what}" for name, what in self._ready().items() if what]
        if not wrong and not self._is_ready:
            self._is_ready = True
            self._tell("READY=1")
        status = "; ".join(wrong) or "serving"
        if status != self._status:
            self._status = status
            self._tell(f"STATUS={status}")

    def stopping(self) -> None:
        if self._place:
            self._tell("STOPPING=1")

    def _tell(self, what: str) -> None:
        """Sends one notification. Errors are ignored, because the node works even if systemd does not listen."""
        place = "\0" + self._place[1:] if self._place.startswith("@") else self._place
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(what.encode(), place)
