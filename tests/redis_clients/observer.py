"""Finds overlaps among the periods in which holders were entitled to a lock. It knows nothing of lockd's state."""

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class Hold:
    """A period in which a holder relied on a lock. Times are readings of `time.monotonic()`."""

    name: str
    holder: str
    start: float
    end: float


def overlaps(holds: Iterable[Hold]) -> list[tuple[Hold, Hold]]:
    """Returns each hold that began during an earlier hold of the same lock, after that earlier one."""
    found = []
    latest: dict[str, Hold] = {}
    for hold in sorted((hold for hold in holds if hold.start < hold.end), key=lambda hold: hold.start):
        before = latest.get(hold.name)
        if before and hold.start < before.end:
            found.append((before, hold))
        if not before or hold.end > before.end:
            latest[hold.name] = hold
    return found
