"""Checks what operators are promised when they take a lock from a holder that is still working."""

import math
from collections import defaultdict
from typing import TYPE_CHECKING

from tests.suites.simulation.world import World

if TYPE_CHECKING:
    from tests.suites.simulation.referee import Belief


class Stops:
    """Knows from when each hold may be taken away, and which holders have worked on after that."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.wanted: dict[int, float] = {}
        """For each hold that an operator wants to end, the earliest real time at which it may end unconfirmed."""
        self.closed: set[int] = set()
        """The sessions that an operator closes, which ends their holds at once."""
        self.overruns: defaultdict[int, list[Belief]] = defaultdict(list)
        """The beliefs that have outlasted their holds, by fencing token. A token stays when they are given up."""
        self._confirmed: set[int] = set()
        self._limits: dict[int, float] = {}
        """For each unconfirmed stop, the real time until which the operator was told that the work may go on."""

    def want(self, token: int, within_s: float) -> None:
        """Notes that an operator gives a holder this long to stop. Infinity stands for the rest of its lease."""
        self.wanted[token] = min(self.wanted.get(token, math.inf), self._world.now + within_s)

    def may_end(self, token: int, session: int, when: float) -> bool:
        """Returns whether an operator has accepted that a hold ends at this time, although its work goes on."""
        return session in self.closed or when >= self.wanted.get(token, math.inf)

    def reported(self, token: int, *, is_confirmed: bool, may_run_s: float) -> None:
        """Notes how a stop has ended, according to the answer that its operator got."""
        if is_confirmed:
            self._confirmed.add(token)
        else:
            self._limits[token] = min(self._limits.get(token, math.inf), self._world.now + may_run_s)

    def problem(self) -> str:
        """Describes an answer to an operator that has turned out to be false, or returns an empty string."""
        for token, beliefs in self.overruns.items():
            if token in self._confirmed:
                return f"the stop of token {token} is confirmed, but its holder was still working"
            if self._world.now >= self._limits.get(token, math.inf) and any(each.stands() for each in beliefs):
                return f"the holder of token {token} works for longer than its operator was told"
        return ""
