"""Indexes holds, waiters and lock delays by lock name, and holds and waiters by lease and by agent."""

from collections import OrderedDict, defaultdict
from typing import TypeVar

from lockd.machine import sizes
from lockd.machine.commands import Key, Mode
from lockd.machine.index.names import SortedNames
from lockd.machine.tables import Hold, Waiter

KeyT = TypeVar("KeyT")

_EMPTY_QUEUE: OrderedDict[Key, int] = OrderedDict()
_NO_DELAYS: dict[Mode, int] = {}
_NO_WAITERS: dict[Key, None] = {}
"""These empty containers are shared by all objects without waiters or delays, which is most. Never modify them."""


class Lock:
    """Tracks the holders, waiters and lock delays of one lock name. It exists only while there are any."""

    __slots__ = ("delays", "exclusives", "holders", "queue")

    def __init__(self) -> None:
        self.holders: dict[int, Mode] = {}
        """The mode of each hold, by fencing token in grant order. There is one exclusive hold or any number of shared
        ones.
        """
        self.queue = _EMPTY_QUEUE
        """The arrival number of each waiter, by request key in arrival order."""
        self.exclusives = _EMPTY_QUEUE
        """The part of `queue` that wants the lock exclusively."""
        self.delays = _NO_DELAYS

    @property
    def is_idle(self) -> bool:
        return not (self.holders or self.queue or self.delays)

    @property
    def is_exclusive(self) -> bool:
        """Returns whether the lock is held exclusively, or is under the lock delay of an exclusive hold."""
        alone = len(self.holders) == 1  # an exclusive holder is always the only one
        return Mode.EXCLUSIVE in self.delays or (alone and Mode.EXCLUSIVE in self.holders.values())

    @property
    def delayed_until_ms(self) -> int:
        return max(self.delays.values(), default=0)

    def enqueue(self, key: Key, arrival: int, mode: Mode) -> None:
        if self.queue is _EMPTY_QUEUE:
            self.queue, self.exclusives = OrderedDict(), OrderedDict()
        self.queue[key] = arrival
        if mode is Mode.EXCLUSIVE:
            self.exclusives[key] = arrival

    def set_delay(self, mode: Mode, until_ms: int) -> None:
        if self.delays is _NO_DELAYS:
            self.delays = {}
        self.delays[mode] = until_ms

    def admits(self, mode: Mode) -> bool:
        """Returns whether the current holds and lock delays are compatible with another hold in this mode."""
        return not self.is_exclusive if mode is Mode.SHARED else not self.holders and not self.delays


class Locks:
    """Indexes by name all locks that are held, waited for or under a lock delay."""

    def __init__(self) -> None:
        self.by_name: dict[str, Lock] = {}
        self.names = SortedNames()
        self._others: dict[str, Lock] = {}
        """The locks that have had anything other than a single hold. Every other lock has one hold and no waiters."""

    def get_or_create(self, name: str, *, by_hold: bool = False) -> Lock:
        """Returns the lock to which a hold, waiter or delay is about to be added, and creates it if necessary."""
        lock = self.by_name.get(name)
        if lock is None:
            lock = self.by_name[name] = Lock()
            self.names.add(name)
            if by_hold:
                return lock
        self._others[name] = lock
        return lock

    def forget_if_idle(self, name: str) -> None:
        if self.by_name[name].is_idle:
            del self.by_name[name]
            self._others.pop(name, None)
            self.names.remove(name)

    def count(self, prefix: str) -> tuple[int, int]:
        """Returns the numbers of holds and waiters on the locks with this prefix, without visiting every lock."""
        others = [lock for name, lock in self._others.items() if name.startswith(prefix)]
        holds = self.names.count(prefix) + sum(len(lock.holders) - 1 for lock in others)
        return holds, sum(len(lock.queue) for lock in others)


class Dependents:
    """Tracks the holds and waiters that belong to one session, lease or agent."""

    __slots__ = ("holds", "waiters")

    def __init__(self) -> None:
        self.holds: dict[int, None] = {}
        self.waiters = _NO_WAITERS

    def add_waiter(self, key: Key) -> None:
        if self.waiters is _NO_WAITERS:
            self.waiters = {}
        self.waiters[key] = None

    @property
    def is_empty(self) -> bool:
        return not self.holds and not self.waiters


def dependents_of(index: dict[KeyT, Dependents], key: KeyT) -> Dependents:
    """Returns the holds and waiters that belong to a lease or agent, and creates an empty entry if there is none."""
    dependents = index.get(key)
    if dependents is None:
        dependents = index[key] = Dependents()
    return dependents


def remove_dependent(index: dict[KeyT, Dependents], key: KeyT, item: int | Key) -> None:
    """Removes a hold (by fencing token) or a waiter (by request key) from the entry of a lease or agent."""
    dependents = index[key]
    if isinstance(item, int):
        del dependents.holds[item]
    else:
        del dependents.waiters[item]
    if dependents.is_empty:
        del index[key]


NO_LOCK, NO_DEPENDENTS = Lock(), Dependents()
"""These shared empty values are returned for a lock name, lease or agent that has no holds or waiters."""


class Index:
    """Finds holds and waiters by lock name, lease and agent, and counts them by owner and identity.

    Agents are plain tuples here, because those are faster to create than named ones.
    """

    def __init__(self) -> None:
        self.locks = Locks()
        self.leases: dict[int, Dependents] = {}
        self.agents: dict[tuple[str, int, str], Dependents] = {}
        self.owners: dict[str, int] = {}
        """The number of holds and waiters of each owner label that has any."""
        self.names_held: defaultdict[str, int] = defaultdict(int)
        self.names_awaited: defaultdict[str, int] = defaultdict(int)
        """These count the locks that each identity holds and waits for. A new quota starts from these counts."""
        self.bytes = 0
        """The bytes taken by the names and strings of holds and waiters, in addition to the fixed cost of each row."""

    def add_hold(self, hold: Hold) -> None:
        """Indexes a new hold. Holds must be added in the order of their fencing tokens."""
        self.bytes += sizes.of_hold(hold)
        for name, mode in hold.wants:
            self.locks.get_or_create(name, by_hold=True).holders[hold.token] = mode
        if hold.lease:
            dependents_of(self.leases, hold.lease).holds[hold.token] = None
        if hold.agent:
            dependents_of(self.agents, (hold.key.caller, hold.session, hold.agent)).holds[hold.token] = None
        self.owners[hold.owner] = self.owners.get(hold.owner, 0) + 1
        self.names_held[hold.key.caller] += len(hold.wants)

    def remove_hold(self, hold: Hold) -> None:
        self.bytes -= sizes.of_hold(hold)
        for name, _ in hold.wants:
            del self.locks.by_name[name].holders[hold.token]
            self.locks.forget_if_idle(name)
        if hold.lease:
            remove_dependent(self.leases, hold.lease, hold.token)
        if hold.agent:
            remove_dependent(self.agents, (hold.key.caller, hold.session, hold.agent), hold.token)
        self._disown(hold.owner)
        self.names_held[hold.key.caller] -= len(hold.wants)

    def add_waiter(self, waiter: Waiter) -> None:
        """Indexes a new waiter, and appends it to the queue of each lock that it wants."""
        self.bytes += sizes.of_waiter(waiter)
        for name, mode in waiter.wants:
            self.locks.get_or_create(name).enqueue(waiter.key, waiter.arrival, mode)
        if waiter.session:
            dependents_of(self.leases, waiter.session).add_waiter(waiter.key)
        if agent := waiter.agent_id:
            dependents_of(self.agents, agent).add_waiter(waiter.key)
        self.owners[waiter.owner] = self.owners.get(waiter.owner, 0) + 1
        self.names_awaited[waiter.key.caller] += len(waiter.wants)

    def remove_waiter(self, waiter: Waiter) -> None:
        self.bytes -= sizes.of_waiter(waiter)
        for name, _ in waiter.wants:
            lock = self.locks.by_name[name]
            del lock.queue[waiter.key]
            lock.exclusives.pop(waiter.key, None)
            self.locks.forget_if_idle(name)
        if waiter.session:
            remove_dependent(self.leases, waiter.session, waiter.key)
        if agent := waiter.agent_id:
            remove_dependent(self.agents, agent, waiter.key)
        self._disown(waiter.owner)
        self.names_awaited[waiter.key.caller] -= len(waiter.wants)

    def _disown(self, owner: str) -> None:
        self.owners[owner] -= 1
        if not self.owners[owner]:
            del self.owners[owner]
