"""Lets long-running work check for cancellation and report its progress at regular intervals."""

import time
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple


class Activity(Enum):
    """A phase of a handover that users may have to wait for. Its value begins the handover's message."""

    PREFLIGHT = "Checking that a copy is possible"
    SOURCE_CHECKSUMS = "Checksumming the source"
    DATACHECKS = "Running datachecks"
    REPEATED_CHECKSUMS = "Checksumming the source again"
    TARGET_CHECKSUMS = "Checksumming the target"
    TABLES = "Creating the schema"
    ROWS = "Copying rows"
    INDEXES = "Building indexes"
    VERIFICATION = "Verifying the copy"
    PARTITIONS = "Verifying the partitions"
    VIRTUAL_COLUMNS = "Verifying the virtual columns"
    INTEGRITY = "Checking the integrity of the copy"
    SWAP = "Replacing the target"
    ROLLBACK = "Rolling back the copy"


class Progress(NamedTuple):
    """An activity and how much of it is done. `total` is 0 if the work cannot be counted."""

    activity: Activity
    done: int = 0
    total: int = 0
    unit: str = "tables"


type OnProgress = Callable[[Progress], None]


def ignore_progress(_progress: Progress) -> None:
    """Stands in for the callback of a caller that shows no progress."""


class Heartbeat:
    """Calls `check` and reports progress, at most once every `every` seconds. `check` raises to stop the work."""

    def __init__(
        self, check: Callable[[], None] = lambda: None, on_progress: OnProgress = ignore_progress, every: float = 1.0
    ) -> None:
        self.check = check
        self._on_progress = on_progress
        self._every = every
        self._next = time.monotonic() + every
        self._progress: Progress | None = None

    def begin(self, progress: Progress) -> None:
        """Reports the start of an activity at once."""
        self._progress = progress
        self._on_progress(progress)

    def beat(self, progress: Progress | None = None) -> None:
        """Notes any new progress. If the interval has passed, it calls `check` and reports the latest progress."""
        self._progress = progress or self._progress
        if time.monotonic() < self._next:
            return
        self.check()
        if self._progress:
            self._on_progress(self._progress)
        self._next = time.monotonic() + self._every
