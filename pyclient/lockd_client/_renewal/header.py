"""Defines the start of the lease table, which is all that the renewal process reads before it imports the client."""

import mmap

RELEASE = "0.22.0"
"""A renewal process serves only a program of its own release, because an upgrade in place can change the table."""
SLOTS = 1 << 17
_FIELDS = 3
BYTES = 8 * (_FIELDS + 2 * SLOTS)


class Header:
    """The part of the table that consists of floats, which need no checksum. All times are in BOOTTIME."""

    def __init__(self, memory: mmap.mmap) -> None:
        floats = memoryview(memory).cast("d")
        self._fields = floats[:_FIELDS]
        self.overdue_at = floats[_FIELDS : _FIELDS + SLOTS]
        """For each slot, when the renewal process must step in."""
        self.prepare_at = floats[_FIELDS + SLOTS : _FIELDS + 2 * SLOTS]
        """For each slot, when its hold will have lasted long enough for that process to import the client."""

    @property
    def last_serial(self) -> int:
        """The serial number of the newest entry. A change makes the renewal process scan the table."""
        return int(self._fields[0])

    @last_serial.setter
    def last_serial(self, serial: int) -> None:
        self._fields[0] = serial

    @property
    def slots_used(self) -> int:
        """The number of slots that have ever had an entry."""
        return int(self._fields[1])

    @slots_used.setter
    def slots_used(self, slots: int) -> None:
        self._fields[1] = slots

    @property
    def ready_at(self) -> float:
        """When the renewal process finished importing the client, or infinity."""
        return self._fields[2]

    @ready_at.setter
    def ready_at(self, time: float) -> None:
        self._fields[2] = time

    def close(self) -> None:
        for view in self._fields, self.overdue_at, self.prepare_at:
            view.release()
