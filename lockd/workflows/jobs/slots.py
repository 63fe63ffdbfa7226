"""Limits how many jobs of one workflow a process runs at a time.

A job gets a slot before it is claimed. It gives the slot up while it waits for a lock or for its next attempt, and then
gets the next free one before any new job does.
"""

import math
import threading
from collections import Counter
from collections.abc import Callable, Mapping

SUSPENDED_MAX = 200  # claimed jobs of one group that have no slot
STARTING_MAX = 8
"""The most jobs of a named lane that can be starting, which means that they have not paused or waited yet.

On a busy machine, any number would otherwise pile up, and delay the renewal of all leases.
"""


class Slot:
    """One claimed job's share of a process's capacity."""

    def __init__(self, slots: Slots, lane: str, group: str) -> None:
        self.slots, self.lane, self.group = slots, lane, group
        self.is_active = False
        self.is_needed = True
        """False while the job runs a step that needs no slot."""


class Slots:
    """The thread-safe count of the slots of one workflow in one process."""

    def __init__(
        self,
        at_once: int,
        lanes: Mapping[str, float],
        *,
        is_exact: bool = True,
        on_free: Callable[[], object] = lambda: None,
    ) -> None:
        """Creates `at_once` slots, of which each lane can use the number in `lanes`.

        Unless the limit `is_exact`, a stuck lane cannot stop the others. A lane with a finite limit then has its slots
        to itself, and each other lane gets an equal part of `at_once` even if all are taken. `on_free` is called when
        another job may be able to start.
        """
        self._at_once, self._lanes, self._on_free = at_once, lanes, on_free
        self._separate = set() if is_exact else {lane for lane, limit in lanes.items() if limit < math.inf}
        self._share = 0 if is_exact else at_once // max(1, len(lanes) - len(self._separate))
        self._changed = threading.Condition()
        self._active: Counter[str] = Counter()  # by lane
        self._suspended: Counter[str] = Counter()  # by group
        self._starting: set[Slot] = set()
        self._returning: list[Slot] = []

    @property
    def returning(self) -> int:
        """The number of claimed jobs that are waiting for a slot."""
        return len(self._returning)

    def take(self, lane: str = "", group: str = "", *, is_needed: bool = True) -> Slot | None:
        """Returns a slot for a new job, or None if that job cannot start now. One that is not needed is suspended."""
        with self._changed:
            starting = sum(slot.lane == lane for slot in self._starting)
            if starting >= STARTING_MAX or self._suspended[group] >= SUSPENDED_MAX:
                return None
            if is_needed and not self._has_room(lane):
                return None
            slot = Slot(self, lane, group)
            self._suspended[group] += 1
            slot.is_needed = is_needed
            if is_needed:
                self._activate(slot)
            if lane:
                self._starting.add(slot)
            return slot

    def settle(self, slot: Slot) -> None:
        """Records that a job has finished starting."""
        with self._changed:
            was_starting = slot in self._starting
            self._starting.discard(slot)
        if was_starting:
            self._on_free()

    def suspend(self, slot: Slot) -> None:
        """Makes a job's slot available to other jobs until resume()."""
        with self._changed:
            self._starting.discard(slot)
            if slot.is_active:
                slot.is_active = False
                self._active[slot.lane] -= 1
                self._suspended[slot.group] += 1
                self._serve()
        self._on_free()

    def resume(self, slot: Slot, should_stop: Callable[[], bool]) -> None:
        """Waits until a job has a slot again, or until `should_stop` is true after a call of interrupt()."""
        with self._changed:
            if slot.is_active or not slot.is_needed:
                return
            self._returning.append(slot)
            self._serve()
            self._changed.wait_for(lambda: slot.is_active or should_stop())
            if not slot.is_active:
                self._returning.remove(slot)

    def interrupt(self) -> None:
        """Makes the jobs that wait in resume() check whether they should stop."""
        with self._changed:
            self._changed.notify_all()

    def release(self, slot: Slot) -> None:
        """Gives up a job's slot for good."""
        self.suspend(slot)
        with self._changed:
            self._suspended[slot.group] -= 1

    def _has_room(self, lane: str) -> bool:
        used = self._active[lane]
        total = self._active.total() - sum(self._active[each] for each in self._separate)
        is_within_total = lane in self._separate or total < self._at_once or used < self._share
        return is_within_total and used < self._lanes.get(lane, self._at_once)

    def _activate(self, slot: Slot) -> None:
        slot.is_active = True
        self._active[slot.lane] += 1
        self._suspended[slot.group] -= 1

    def _serve(self) -> None:
        """Gives the free slots to the jobs that have waited longest."""
        for slot in self._returning.copy():
            if self._has_room(slot.lane):
                self._returning.remove(slot)
                self._activate(slot)
                self._changed.notify_all()
