"""Measures the free space on a node's file system, and warns before it runs out."""

import os
import time
from pathlib import Path
from typing import NamedTuple

import structlog

log = structlog.get_logger("lockd")

LITTLE_BYTES = 1024**3
LITTLE_PART = 5
"""Free space is low when it is below both LOW_BYTES and the size of the file system divided by this number."""

REMIND_S = 3600.0


class Room(NamedTuple):
    """The free and total bytes of a file system. Both are 0 if the node keeps nothing on disk."""

    free: int = 0
    size: int = 0

    @property
    def is_little(self) -> bool:
        return self.free < min(LITTLE_BYTES, self.size // LITTLE_PART)


class Disk:
    """Monitors the file system that holds the data directory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._place = data_dir
        self._told_at: float | None = None

    def room(self) -> Room:
        if self._place is None:
            return Room()
        try:
            found = os.statvfs(self._place)
        except OSError:  # If the disk is broken, the next write reports it.
            return Room()
        return Room(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)

    def look(self) -> None:
        """Logs a warning when free space becomes low, repeats it every hour, and logs when the space has recovered."""
        room, now = self.room(), time.monotonic()
        if room.is_little and (self._told_at is None or now - self._told_at >= REMIND_S):
            self._told_at = now
            log.warning(
                "the disk is nearly full: without room this node stops, and no lock is lost",
                free_bytes=room.free,
                size_bytes=room.size,
                data_dir=str(self._place),
            )
        elif self._told_at is not None and not room.is_little:
            self._told_at = None
            log.info("the disk has room again", free_bytes=room.free)
