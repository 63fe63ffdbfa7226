"""Detects deadlocks, so that a request whose wait would close a cycle of agents can be refused.

This search handles only waiters for plain locks (neither slots nor trees), where any cycle proves a deadlock.
wait_graph.py handles the other cases.

An agent waits for everyone who blocks one of its requests: the incompatible holders of a lock, and the incompatible
waiters ahead of it in the queue. The search follows the queue only up to and including the nearest waiter that has an
agent and wants the lock exclusively, because that waiter already waits for those further ahead.

Only the new request can close a cycle, and only at a hold of its own agent. The depth-first search therefore starts
from the new request, and runs only if its agent holds something. Another waiter of the same agent (for example one
whose Cancel is still in flight) is followed like any other, and does not close a cycle by itself.
"""

from collections.abc import Iterator

from lockd.machine.commands import Agent, Key, Mode, Want
from lockd.machine.constants import CYCLE_SEARCH_MAX, CYCLE_SEARCH_MIN
from lockd.machine.state import State
from lockd.machine.tables import CycleLink, Hold, Waiter
from lockd.machine.wants import CONFLICTS


class SearchTooLong(Exception):
    """Deadlock detection exceeded CYCLE_SEARCH_MAX steps, so it is unknown whether there is a cycle."""


class NotPlain(Exception):
    """The search met a queue through which the request may be waiting for slots or for a tree."""


class Budget:
    """Counts the steps of a search."""

    def __init__(self) -> None:
        self.steps_left = CYCLE_SEARCH_MAX
        self.spent = 0

    def restart(self) -> None:
        """Gives another kind of search the full number of steps."""
        self.steps_left = CYCLE_SEARCH_MAX

    @property
    def is_low(self) -> bool:
        """Whether earlier searches have used more than half of the steps."""
        return 2 * self.steps_left < CYCLE_SEARCH_MAX

    @property
    def is_spent(self) -> bool:
        """Whether earlier searches have used all the steps."""
        return self.spent > CYCLE_SEARCH_MAX

    def top_up(self) -> None:
        """Makes sure that the next search has CYCLE_SEARCH_MIN steps, however many the earlier ones took."""
        self.steps_left = max(self.steps_left, CYCLE_SEARCH_MIN)

    def spend(self, steps: int) -> None:
        """Uses up some steps, and raises SearchTooLong if there are not enough."""
        self.steps_left -= steps
        self.spent += steps
        if self.steps_left < 0:
            raise SearchTooLong


def find_cycle(state: State, request: Waiter, budget: Budget, special: set[Key]) -> tuple[CycleLink, ...]:
    """Returns the deadlock cycle that a new request would close by waiting, or an empty tuple if there is none.

    The first link is the request's own. Raises SearchTooLong if the search exceeds its limit, or NotPlain.
    `special` has the special waiters of the whole state, even if `state` is an excerpt.
    """
    agent = request.agent_id
    return () if agent is None else _Search(state, agent, budget, special).run(request)


class _Search:
    """Runs one depth-first search of the wait-for graph."""

    def __init__(self, state: State, requester: Agent, budget: Budget, special: set[Key]) -> None:
        self._state, self._requester = state, requester
        self._reached: dict[Agent, tuple[Agent, CycleLink]] = {}
        """For each visited agent, this holds the agent and the wait through which the search first reached it."""
        self._todo: list[Agent] = []
        self._queues: dict[str, tuple[list[Key], dict[Key, int]]] = {}
        self._closing: tuple[Agent, CycleLink] | None = None
        self._budget, self._special = budget, special

    def run(self, request: Waiter) -> tuple[CycleLink, ...]:
        if self._follow(self._requester, request, request.key if request.key in self._state.waiters else None):
            return self._cycle()
        while self._todo:
            agent = self._todo.pop()
            for key in self._state.of_agent(agent).waiters:
                if self._follow(agent, self._state.waiters[key], key):
                    return self._cycle()
        return ()

    def _follow(self, agent: Agent, waiter: Waiter, key: Key | None) -> bool:
        """Visits the agents that block one waiting request. Returns True if a hold of the new request's agent blocks
        it.
        """
        for want in waiter.wants:
            for blocker in self._blockers(want, key):
                self._budget.spend(1)
                other = blocker.agent_id
                link = CycleLink(waiter.owner, waiter.session, agent.name, want.name)
                if other == self._requester and isinstance(blocker, Hold):
                    self._closing = agent, link
                    return True
                if other is not None and other not in self._reached:
                    self._reached[other] = agent, link
                    self._todo.append(other)
        return False

    def _blockers(self, want: Want, key: Key | None) -> Iterator[Hold | Waiter]:
        """Yields the holds and waiters that block the waiter with this key, or a new waiter if `key` is None."""
        lock = self._state.lock(want.name)
        if want.name not in self._queues and self._may_lead_to_special_waiter(want):
            raise NotPlain
        for held in self._state.locks.enclosing(want):
            if held.mode in CONFLICTS[want.mode]:
                yield from map(self._state.holds.__getitem__, held.holders)
        keys, positions = self._queue(want.name)
        for position in range(positions[key] if key else len(keys), 0, -1):
            ahead = keys[position - 1]
            is_exclusive = ahead in lock.queues.get(Mode.EXCLUSIVE, ())
            if is_exclusive or want.mode is Mode.EXCLUSIVE:
                yield self._state.waiters[ahead]
            if is_exclusive and self._state.waiters[ahead].agent:
                return

    def _may_lead_to_special_waiter(self, want: Want) -> bool:
        """Returns whether the queues of a want have a waiter that this search would not follow correctly."""
        state, special = self._state, self._special
        keys = (key for lock in state.locks.enclosing(want) for key in lock.queue) if special else ()
        return any(key in special or len(state.waiters[key].wants) > 1 or not state.waiters[key].agent for key in keys)

    def _queue(self, name: str) -> tuple[list[Key], dict[Key, int]]:
        if name not in self._queues:
            keys = list(self._state.lock(name).queue)
            self._budget.spend(len(keys))
            self._queues[name] = keys, {key: position for position, key in enumerate(keys)}
        return self._queues[name]

    def _cycle(self) -> tuple[CycleLink, ...]:
        """Builds the cycle that was found, by walking back from its closing link to the requesting agent."""
        assert self._closing is not None
        agent, link = self._closing
        links = [link]
        while agent != self._requester:
            agent, link = self._reached[agent]
            links.append(link)
        return tuple(reversed(links))
