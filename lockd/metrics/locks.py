"""Derives lock metrics from the events that a node applies.

Every node counts the events of the whole cluster. A node that catches up from a snapshot misses the events that the
snapshot covers.
"""

from collections import defaultdict
from collections.abc import Sequence

from lockd.machine.outcomes import Event, EventKind
from lockd.metrics.labels import NameTemplates
from lockd.serving.metrics.histogram import Histogram

SECONDS = (0.001, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0, 36_000.0)

Times = dict[str, Histogram]
"""Maps each lock name template to a histogram of durations."""


class LockMetrics:
    """Counts lock events, and measures how long locks are waited for and held."""

    def __init__(self) -> None:
        self._events = dict.fromkeys(EventKind, 0)
        self.waits: Times = defaultdict(lambda: Histogram(SECONDS))
        """The times from a request to its grant. An immediate grant counts as 0."""
        self.holds: Times = defaultdict(lambda: Histogram(SECONDS))
        """The times from a grant to the end of the hold."""
        self.replacements = {"converted": 0, "taken_over": 0}
        """The number of holds that Convert and TakeOver have replaced."""
        self.templates = NameTemplates()

    def record(self, events: Sequence[Event]) -> None:
        """Records one log entry's events, and counts equal observations together (bench/README.md)."""
        observations: dict[tuple[bool, str, int], int] = defaultdict(int)
        granted, asked, templates = EventKind.GRANTED, EventKind.ASKED, self.templates
        for event in events:
            self._events[event.kind] += 1
            if event.replaced_by:
                self.replacements[event.reason.replace(" ", "_")] += 1
            if event.token and event.kind is not asked:
                is_grant, duration_ms = event.kind is granted, event.clock_ms - event.since_ms
                for name, _ in event.wants:
                    observations[is_grant, templates.known.get(name) or templates.for_name(name), duration_ms] += 1
        for (is_grant, template, duration_ms), count in observations.items():
            (self.waits if is_grant else self.holds)[template].observe(duration_ms / 1000, count)

    def events(self) -> dict[str, int]:
        """Returns the number of events of each kind, by its lower-case name."""
        return {kind.name.lower(): self._events[kind] for kind in EventKind}
