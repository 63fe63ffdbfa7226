"""Indexes holds and waiters by lock, lease and agent."""

from collections import defaultdict

from lockd.machine import sizes
from lockd.machine.commands import Agent, Key
from lockd.machine.index.cohorts import Cohorts
from lockd.machine.index.locks import Locks
from lockd.machine.tables import Hold, Waiter

_NO_WAITERS: dict[Key, int] = {}
"""The empty container that all leases and agents without waiters share. Never modify it."""


class Dependents:
    """Tracks the holds and waiters that belong to one session, lease or agent."""

    __slots__ = ("holds", "waiters")

    def __init__(self) -> None:
        self.holds: dict[int, None] = {}
        self.waiters = _NO_WAITERS

    def add_waiter(self, waiter: Waiter) -> None:
        if self.waiters is _NO_WAITERS:
            self.waiters = {}
        self.waiters[waiter.key] = waiter.arrival

    @property
    def is_empty(self) -> bool:
        return not self.holds and not self.waiters


def dependents_of[KeyT](index: dict[KeyT, Dependents], key: KeyT) -> Dependents:
    """Returns the holds and waiters that belong to a lease or agent, and creates an empty entry if there is none."""
    dependents = index.get(key)
    if dependents is None:
        dependents = index[key] = Dependents()
    return dependents


def remove_dependent[KeyT](index: dict[KeyT, Dependents], key: KeyT, item: int | Key) -> None:
    """Removes a hold (by fencing token) or a waiter (by request key) from the entry of a lease or agent."""
    dependents = index[key]
    if isinstance(item, int):
        del dependents.holds[item]
    else:
        del dependents.waiters[item]
    if dependents.is_empty:
        del index[key]


NO_DEPENDENTS = Dependents()
"""The shared empty value for a lease or agent that has no holds or waiters."""


class Index:
    """Finds holds and waiters by lock name, lease and agent, and counts them by owner and identity.

    Agents are plain tuples here, because those are faster to create than named ones.
    """

    def __init__(self, locks: Locks) -> None:
        self.locks = locks
        self.leases: dict[int, Dependents] = {}
        self.agents: dict[tuple[str, int, str], Dependents] = {}
        self.waiting_holders: set[Agent] = set()
        """The agents that have both holds and waiters. Only their holds can be part of a deadlock."""
        self.by_arrival: dict[int, Waiter] = {}
        self.cohorts = Cohorts()
        self.owners: dict[str, int] = {}
        """The number of holds and waiters of each owner label that has any."""
        self.names_held: defaultdict[str, int] = defaultdict(int)
        self.names_awaited: defaultdict[str, int] = defaultdict(int)
        """The numbers of locks that each identity holds and waits for. A new quota starts from these counts."""
        self.bytes = 0
        """The bytes taken by the names and strings of holds and waiters, in addition to the fixed cost of each row."""

    def add_hold(self, hold: Hold) -> None:
        """Indexes a new hold. Holds must be added in the order of their fencing tokens."""
        self.locks.add_hold(hold)
        self._add_dependent(hold)

    def load_holds(self, holds: list[Hold]) -> None:
        """Indexes the holds of a state that is being loaded, before any waiters or lock delays."""
        self.locks.load_holds(holds)
        for hold in holds:
            self._add_dependent(hold)

    def _add_dependent(self, hold: Hold) -> None:
        self.bytes += sizes.of_hold(hold)
        if hold.lease:
            dependents_of(self.leases, hold.lease).holds[hold.token] = None
        if hold.agent:
            agent = (hold.key.caller, 0 if hold.global_agent else hold.session, hold.agent)
            dependents = dependents_of(self.agents, agent)
            dependents.holds[hold.token] = None
            if dependents.waiters:
                self.waiting_holders.add(Agent(*agent))
        self.owners[hold.owner] = self.owners.get(hold.owner, 0) + 1
        self.names_held[hold.key.caller] += len(hold.wants)

    def remove_hold(self, hold: Hold) -> None:
        self.bytes -= sizes.of_hold(hold)
        self.locks.remove_hold(hold)
        if hold.lease:
            remove_dependent(self.leases, hold.lease, hold.token)
        if hold.agent:
            agent = (hold.key.caller, 0 if hold.global_agent else hold.session, hold.agent)
            remove_dependent(self.agents, agent, hold.token)
            if agent in self.waiting_holders and not self.agents[agent].holds:
                self.waiting_holders.remove(Agent(*agent))
        self._disown(hold.owner)
        self.names_held[hold.key.caller] -= len(hold.wants)

    def add_waiter(self, waiter: Waiter) -> None:
        """Indexes a new waiter, and appends it to the queue of each lock that it wants."""
        self.bytes += sizes.of_waiter(waiter)
        self.locks.add_waiter(waiter)
        if waiter.session:
            dependents_of(self.leases, waiter.session).add_waiter(waiter)
        self.by_arrival[waiter.arrival] = waiter
        others = 0
        if agent := waiter.agent_id:
            dependents = dependents_of(self.agents, agent)
            if (others := len(dependents.waiters)) == 1:
                self._regroup(dependents, None, agent)
            dependents.add_waiter(waiter)
            if dependents.holds:
                self.waiting_holders.add(agent)
        self.cohorts.add(waiter, agent if others else None)
        self.owners[waiter.owner] = self.owners.get(waiter.owner, 0) + 1
        self.names_awaited[waiter.key.caller] += len(waiter.wants)

    def remove_waiter(self, waiter: Waiter) -> None:
        self.bytes -= sizes.of_waiter(waiter)
        self.locks.remove_waiter(waiter)
        if waiter.session:
            remove_dependent(self.leases, waiter.session, waiter.key)
        others = 0
        if agent := waiter.agent_id:
            dependents = self.agents[agent]
            remove_dependent(self.agents, agent, waiter.key)
            if (others := len(dependents.waiters)) == 1:
                self._regroup(dependents, agent, None)
            elif not others:
                self.waiting_holders.discard(agent)
        self.cohorts.remove(self.by_arrival.pop(waiter.arrival), agent if others else None)
        self._disown(waiter.owner)
        self.names_awaited[waiter.key.caller] -= len(waiter.wants)

    def update_waiter(self, waiter: Waiter) -> None:
        """Replaces the row of a queued waiter, which keeps its positions."""
        before, self.by_arrival[waiter.arrival] = self.by_arrival[waiter.arrival], waiter
        if waiter.passes != before.passes:
            self.locks.note_passing(waiter)
            agent = waiter.agent_id
            label = agent if agent and len(self.agents[agent].waiters) > 1 else None
            self.cohorts.remove(before, label)
            self.cohorts.add(waiter, label)

    def _regroup(self, dependents: Dependents, before: Agent | None, after: Agent | None) -> None:
        """Moves an agent's only waiter to another cohort, when a second one arrives or has left."""
        (arrival,) = dependents.waiters.values()
        self.cohorts.remove(self.by_arrival[arrival], before)
        self.cohorts.add(self.by_arrival[arrival], after)

    def _disown(self, owner: str) -> None:
        self.owners[owner] -= 1
        if not self.owners[owner]:
            del self.owners[owner]
