"""Keeps a client that holds locks connected to a working node, so that it learns at once if one is taken away.

Nodes send notices on the client's stream. Without this, an idle client would replace a broken stream only for its next
renewal, which can be hours away. The attempts are spread out at random, because thousands of clients lose a node
together.
"""

import math

from lockd_client._engine.links import Links
from lockd_client._engine.operation import FIRST_PAUSE_S, PAUSE_MAX_S, SLACK_SHARE

PAUSE_MIN_S = 0.05
MOVE_PAUSE_MAX_S = 30.0
"""A client waits at most this long before it leaves a stalled node. The pause grows only if the others fail too."""
SETTLED_S = 10.0
"""An attempt counts as successful if no other is needed for this long."""


class Listening:
    """Schedules the attempts to find a working node. `due` is the time of the next one."""

    def __init__(self) -> None:
        self.due = math.inf
        self._since = 0.0  # when the present series of attempts began
        self._attempted = -math.inf

    def plan(self, links: Links, time: float) -> float:
        """Schedules an attempt, unless one is scheduled soon enough, and returns its time."""
        if self.due == math.inf and time - self._attempted >= SETTLED_S:
            self._since = time
        longest = PAUSE_MAX_S if links.current is None else MOVE_PAUSE_MAX_S
        limit = min(longest, FIRST_PAUSE_S + SLACK_SHARE * (time - self._since))
        if self.due > time + limit:
            self.due = time + max(PAUSE_MIN_S, limit * links.picker.rng())
        return self.due

    def attempt(self, links: Links, time: float, *, holds_locks: bool) -> None:
        """Opens a link if there is none, or else starts to move away from a stalled node."""
        self.due, link = math.inf, links.current
        if not holds_locks or (link is not None and not link.is_stalled):
            return
        self._attempted = time
        if link is None:
            links.ensure_link((), time)
            if links.current is not None:
                links.current.slack = PAUSE_MAX_S  # A node is slow while thousands of clients arrive.
                return
        elif not links.move_on(link, time):
            return
        self.plan(links, time)
