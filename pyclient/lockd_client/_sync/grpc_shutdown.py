"""Keeps a fork from overlapping with gRPC's shutdown, which can hang the parent or the child.

gRPC shuts down in a background thread after the process has closed its last channel (tested with grpcio 1.86.1). It has
no call that waits for this, so the client waits until gRPC's threads have ended. Only Linux lists them.
"""

import math
import time
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Any

from lockd_client._runtime import greenlets

SHUTDOWN_S = 1.0
"""gRPC gets this long to shut down. It keeps running if another library uses it."""
CHECK_S = 0.005
"""The interval at which a fork looks for gRPC's threads."""


class OpenChannels:
    """Tracks the blocking channels of a process."""

    def __init__(self) -> None:
        self._open: weakref.WeakSet[Any] = weakref.WeakSet()
        self._shutdown_deadline = -math.inf

    def add(self, channel: Any) -> None:
        self._open.add(channel)

    def close(self, channel: Any) -> None:
        self._shutdown_deadline = time.monotonic() + SHUTDOWN_S
        self._open.discard(channel)
        channel.close()

    def wait_for_shutdown(self) -> None:
        """Waits for gRPC to shut down, if the last channel has just been closed."""
        while not self._open and time.monotonic() < self._shutdown_deadline and has_grpc_threads():
            greenlets.threads().Event().wait(CHECK_S)


def has_grpc_threads() -> bool:
    """Returns whether gRPC's timer thread or its shutdown thread is running.

    It looks twice, because one listing can miss a thread while threads are starting and ending.
    """
    with suppress(OSError):  # This system has no /proc.
        for _ in range(2):
            if any(_name_of(thread).startswith(b"grpc_") for thread in Path("/proc/self/task").iterdir()):
                return True
    return False


def _name_of(thread: Path) -> bytes:
    try:
        return (thread / "comm").read_bytes()
    except OSError:  # The thread has ended.
        return b""
