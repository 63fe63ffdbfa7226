"""Detects deadlocks, so that a request whose wait would close a cycle of agents can be refused.

An agent waits for everyone who blocks one of its requests: the incompatible holders of a lock, and the incompatible
waiters ahead of it in the queue. The search follows the queue only up to and including the nearest waiter that has an
agent and wants the lock exclusively, because that waiter already waits for those further ahead.

Only the new request can close a cycle, and only at a hold of its own agent. The depth-first search therefore starts
from the new request, and runs only if its agent holds something. Another waiter of the same agent (for example one
whose Cancel is still in flight) is followed like any other, and does not close a cycle by itself.
"""

from collections.abc import Iterator

from lockd.machine.commands import Acquire, Agent, Key, Mode, Want
from lockd.machine.constants import CYCLE_SEARCH_MAX
from lockd.machine.state import State
from lockd.machine.tables import Hold, Link, Waiter


class SearchTooLong(Exception):
    """Deadlock detection exceeded CYCLE_SEARCH_MAX steps, so it is unknown whether there is a cycle."""


def find_cycle(state: State, command: Acquire) -> tuple[Link, ...]:
    """Returns the deadlock cycle that the request would close by waiting, or an empty tuple if there is none.

    The first link is the request's own. Raises SearchTooLong if the search exceeds its limit.
    """
    requester = Agent(command.request.key.caller, command.session, command.agent)
    if not command.agent or not state.of_agent(requester).holds:
        return ()
    return _Search(state, requester).run(command)


class _Search:
    """Runs one depth-first search of the wait-for graph."""

    def __init__(self, state: State, requester: Agent) -> None:
        self._state, self._requester = state, requester
        self._reached: dict[Agent, tuple[Agent, Link]] = {}
        """For each visited agent, this holds the agent and the wait through which the search first reached it."""
        self._todo: list[Agent] = []
        self._queues: dict[str, tuple[list[Key], dict[Key, int]]] = {}
        self._closing: tuple[Agent, Link] | None = None
        self._steps_left = CYCLE_SEARCH_MAX

    def run(self, command: Acquire) -> tuple[Link, ...]:
        if self._follow(self._requester, command.owner, command.wants, None):
            return self._cycle()
        while self._todo:
            agent = self._todo.pop()
            for key in self._state.of_agent(agent).waiters:
                waiter = self._state.waiters[key]
                if self._follow(agent, waiter.owner, waiter.wants, key):
                    return self._cycle()
        return ()

    def _follow(self, agent: Agent, owner: str, wants: tuple[Want, ...], key: Key | None) -> bool:
        """Visits the agents that block one waiting request. Returns True if a hold of the new request's agent blocks
        it.
        """
        for want in wants:
            for blocker in self._blockers(want, key):
                self._step(1)
                other = blocker.agent_id
                link = Link(owner, agent.session, agent.name, want.name)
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
        for token, mode in lock.holders.items():
            if Mode.EXCLUSIVE in (mode, want.mode):
                yield self._state.holds[token]
        keys, positions = self._queue(want.name)
        for position in range(positions[key] if key else len(keys), 0, -1):
            ahead = keys[position - 1]
            is_exclusive = ahead in lock.exclusives
            if is_exclusive or want.mode is Mode.EXCLUSIVE:
                yield self._state.waiters[ahead]
            if is_exclusive and self._state.waiters[ahead].agent:
                return

    def _queue(self, name: str) -> tuple[list[Key], dict[Key, int]]:
        if name not in self._queues:
            keys = list(self._state.lock(name).queue)
            self._step(len(keys))
            self._queues[name] = keys, {key: position for position, key in enumerate(keys)}
        return self._queues[name]

    def _step(self, steps: int) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise SearchTooLong

    def _cycle(self) -> tuple[Link, ...]:
        """Builds the cycle that was found, by walking back from its closing link to the requesting agent."""
        assert self._closing is not None
        agent, link = self._closing
        links = [link]
        while agent != self._requester:
            agent, link = self._reached[agent]
            links.append(link)
        return tuple(reversed(links))
