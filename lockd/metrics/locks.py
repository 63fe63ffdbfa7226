"""What happens to locks, from the events that a node applies.

Every node counts what happens in the whole cluster. A node that was away and got a snapshot has missed something.
"""

from collections.abc import Sequence

from lockd.machine.outcomes import GRANTED, Event, What

from .distribution import Distribution
from .names import Templates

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
        counts, known = self._events, self._templates.known
        for event in events:
            counts[event.what] += 1
            if event.token:
                times = self.waits if event.what is GRANTED else self.holds
                for want in event.wants:
                    template = known.get(want.name) or self._templates.of(want.name)
                    found = times.get(template)
                    if found is None:
                        found = times[template] = Distribution(SECONDS)
                    found.put((event.clock_ms - event.since_ms) / 1000)

    def events(self) -> dict[str, int]:
        """How often each happened, by its name."""
        return {what.name.lower(): self._events[what] for what in What}
