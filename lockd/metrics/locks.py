"""What happens to locks, from the events that a node applies.

Every node counts what happens in the whole cluster. A node that was away and got a snapshot has missed something.
"""

from collections.abc import Sequence

from lockd.machine.outcomes import Event, What
from lockd.metrics.histogram import Distribution
from lockd.metrics.labels import Templates

SECONDS = (0.001, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0, 36_000.0)

Times = dict[str, Distribution]
"""By template of the lock's name."""


class Locks:
    def __init__(self) -> None:
        self._events = dict.fromkeys(What, 0)
        self.waits: Times = {}
        """From a request to its grant; 0 where it was granted at once."""
        self.holds: Times = {}
        """From a grant to its end."""
        self._templates = Templates()

    def note(self, events: Sequence[Event]) -> None:
        """Those of one entry. What is alike, as most of them are, is counted together."""
        known = self._templates.known
        alike: dict[tuple[What, str, int], int] = {}
        for event in events:
            self._events[event.what] += 1
            if event.token:
                for name, _ in event.wants:
                    kind = event.what, known.get(name) or self._templates.of(name), event.clock_ms - event.since_ms
                    alike[kind] = alike.get(kind, 0) + 1
        for (what, template, took_ms), count in alike.items():
            times = self.waits if what is What.GRANTED else self.holds
            if template not in times:
                times[template] = Distribution(SECONDS)
            times[template].put(took_ms / 1000, count)

    def events(self) -> dict[str, int]:
        """How often each happened, by its name."""
        return {what.name.lower(): self._events[what] for what in What}
