"""Checks from the events alone that no cancelled run and no paused job is granted."""

from lockd.machine.outcomes import Applied, EventKind
from lockd.machine.state import State
from lockd.machine.tables import Hold

LASTING, BRIEF = "d/1", "a"
"""The run records of the first lock outlast the simulation. Those of the second expire, and are forgotten."""


class Interventions:
    """Knows which runs of the lasting lock are cancelled, and until when each job is paused."""

    def __init__(self) -> None:
        self._cancelled: set[tuple[str, str]] = set()
        self._paused_until: dict[str, int] = {}

    def problem(self, applied: Applied, state: State) -> str:
        """Follows an entry's events. Describes a grant that an admin had ruled out, or returns an empty string."""
        ended = {each.event.token: each.row for each in applied.ended if isinstance(each.row, Hold)}
        for event in applied.events:
            name, hold = event.wants[0].name, state.holds.get(event.token) or ended.get(event.token)
            if event.kind is EventKind.CANCELLED and name == LASTING:
                self._cancelled.add((name, event.run_key))
            elif event.kind in (EventKind.PAUSED, EventKind.RESUMED):
                self._paused_until[name] = event.clock_ms + event.pause_ms
            elif event.kind is EventKind.GRANTED and hold and hold.once:
                if (name, hold.once.key) in self._cancelled:
                    return f"run {hold.once.key} was granted token {event.token} after it was cancelled"
                if hold.once.period_ms and not event.replaces and event.clock_ms < self._paused_until.get(name, 0):
                    return f"job {name} was granted token {event.token} during its pause"
        return ""
