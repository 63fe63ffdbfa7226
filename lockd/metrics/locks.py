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
        """The times from a request to its grant. An immediate grant counts as 0, and a takeover does not count."""
        self.holds: Times = defaultdict(lambda: Histogram(SECONDS))
        """The times from a grant to the end of the hold, or of the last hold that has taken it over."""
        self.replacements = {"converted": 0, "taken_over": 0}
        """The number of holds that Convert and TakeOver have replaced."""
        self.templates = NameTemplates()
        self._held_since: dict[int, int] = {}
        """For each current hold that has taken another over, the time of the first grant."""
        self._revision = 0

    def record(self, events: Sequence[Event]) -> None:
        """Records one log entry's events, and counts equal observations together (bench/README.md)."""
        observations: dict[tuple[bool, str, int], int] = defaultdict(int)
        granted, asked, templates = EventKind.GRANTED, EventKind.ASKED, self.templates
        held_since = self._held_since
        if events:
            if events[0].revision != self._revision + 1:  # A snapshot may have covered the ends of these holds.
                held_since.clear()
            self._revision = events[-1].revision
        for event in events:
            self._events[event.kind] += 1
            if event.replaced_by:
                self.replacements[event.reason.replace(" ", "_")] += 1
            if event.token and event.kind is not asked:
                is_grant, since_ms = event.kind is granted, event.since_ms
                if event.token in held_since:
                    if is_grant:
                        continue
                    since_ms = held_since.pop(event.token)
                if event.replaced_by and event.reason == "taken over":
                    held_since[event.replaced_by] = since_ms
                    continue
                duration_ms = event.clock_ms - since_ms
                for name, _ in event.wants:
                    observations[is_grant, templates.known.get(name) or templates.for_name(name), duration_ms] += 1
        for (is_grant, template, duration_ms), count in observations.items():
            (self.waits if is_grant else self.holds)[template].observe(duration_ms / 1000, count)

    def events(self) -> dict[str, int]:
        """Returns the number of events of each kind, by its lower-case name."""
        return {kind.name.lower(): self._events[kind] for kind in EventKind}
