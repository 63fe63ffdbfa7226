"""What systemd is told of a node: that it can serve, that it lives, and what it waits for.

systemd names its socket in NOTIFY_SOCKET for units of Type=notify, and in WATCHDOG_USEC how long it waits for a sign of
life before it kills the node. Where nobody asks, nobody is told.
"""

import contextlib
import os
import socket
from collections.abc import Callable, Mapping

from lockd.metrics.health import Checks, all_hold

BEATS = 3
"""Signs of life in the time that systemd waits for one."""


class Supervisor:
    def __init__(self, environment: Mapping[str, str], live: Callable[[], Checks], ready: Callable[[], Checks]) -> None:
        """live, ready: what is wrong with the node by the name of each check, as Health has it."""
        self._place = environment.get("NOTIFY_SOCKET", "")
        self._live, self._ready = live, ready
        is_for_us = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._pause_s = int(environment.get("WATCHDOG_USEC", 0)) / 1e6 / BEATS if is_for_us else 0.0
        self._beat_at = float("-inf")
        self._status, self._is_ready = "", False

    def look(self, now: float) -> None:
        """To be called again and again: a node that does not come to it does not live. now: monotonic, in seconds."""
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
        """A manager that does not listen is no reason to fail."""
        place = "\0" + self._place[1:] if self._place.startswith("@") else self._place
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(what.encode(), place)
