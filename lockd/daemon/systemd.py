"""Reports a node's readiness, liveness and status to systemd through the sd_notify protocol.

systemd sets NOTIFY_SOCKET for units of Type=notify. WATCHDOG_USEC is how long it waits for a keep-alive ping before it
kills the node. Without these variables, nothing is sent.
"""

import contextlib
import os
import socket
from collections.abc import Callable, Mapping

from lockd.serving.health import Checks, all_pass

PINGS_PER_TIMEOUT = 3
"""The number of keep-alive pings that are sent within one watchdog timeout."""


class SystemdNotifier:
    """Sends systemd notifications based on the node's liveness and readiness checks."""

    def __init__(self, environment: Mapping[str, str], live: Callable[[], Checks], ready: Callable[[], Checks]) -> None:
        self._socket_path = environment.get("NOTIFY_SOCKET", "")
        self._live, self._ready = live, ready
        is_for_us = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._ping_interval_s = int(environment.get("WATCHDOG_USEC", 0)) / 1e6 / PINGS_PER_TIMEOUT if is_for_us else 0.0
        self._pinged_at = float("-inf")
        self._status, self._is_ready = "", False

    def poll(self, now: float, *, grace: str = "") -> None:
        """Sends the notifications that are due. `now` is monotonic time, in seconds.

        Call this regularly from the event loop, so that the watchdog fires if the loop hangs.

        `grace` describes a restored cluster's grace period. A node that waits for one counts as started, because
        `systemctl start` would otherwise block for up to a day, or time out and make the period begin again.
        """
        if not self._socket_path:
            return
        if self._ping_interval_s and now - self._pinged_at >= self._ping_interval_s and all_pass(self._live()):
            self._pinged_at = now
            self._notify("WATCHDOG=1")
        failures = [f"{name}: {message}" for name, message in self._ready().items() if message]
        if (grace or not failures) and not self._is_ready:
            self._is_ready = True
            self._notify("READY=1")
        status = grace or "; ".join(failures) or "serving"
        if status != self._status:
            self._status = status
            self._notify(f"STATUS={status}")

    def stopping(self) -> None:
        if self._socket_path:
            self._notify("STOPPING=1")

    def _notify(self, message: str) -> None:
        """Sends one notification. Errors are ignored, because the node works even if systemd does not listen."""
        path = "\0" + self._socket_path[1:] if self._socket_path.startswith("@") else self._socket_path
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(message.encode(), path)
