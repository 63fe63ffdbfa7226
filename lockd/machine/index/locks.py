"""Indexes holds, waiters and lock delays by lock name, and holds and waiters by lease and by agent."""

from collections import OrderedDict, defaultdict
from typing import TypeVar

from lockd.machine import sizes
from lockd.machine.commands import Key, Mode
from lockd.machine.index.names import Names
from lockd.machine.tables import Hold, Waiter

KeyT = TypeVar("KeyT")

_NOBODY: OrderedDict[Key, int] = OrderedDict()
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
        self.queue = _NOBODY
        """The arrival number of each waiter, by request key in arrival order."""
        self.exclusives = _NOBODY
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
        if self.queue is _NOBODY:
            self.queue, self.exclusives = OrderedDict(), OrderedDict()
        self.queue[key] = arrival
        if mode is Mode.EXCLUSIVE:
            self.exclusives[key] = arrival

    def delay(self, mode: Mode, until_ms: int) -> None:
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
        self.names = Names()
        self._others: dict[str, Lock] = {}
        """The locks that have had anything other than a single hold. Every other lock has one hold and no waiters."""

    def taken(self, name: str, *, by_hold: bool = False) -> Lock:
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


class Use:
    """Tracks the holds and waiters that belong to one session, lease or agent."""

    __slots__ = ("holds", "waiters")

    def __init__(self) -> None:
        self.holds: dict[int, None] = {}
        self.waiters = _NO_WAITERS

    def wait(self, key: Key) -> None:
        if self.waiters is _NO_WAITERS:
            self.waiters = {}
        self.waiters[key] = None

    @property
    def is_empty(self) -> bool:
        return not self.holds and not self.waiters


def use_of(uses: dict[KeyT, Use], key: KeyT) -> Use:
    """Returns the holds and waiters that belong to a lease or agent, and creates an empty entry if there is none."""
    use = uses.get(key)
    if use is None:
        use = uses[key] = Use()
    return use


def take_out(uses: dict[KeyT, Use], of: KeyT, hung: int | Key) -> None:
    """Removes a hold (by fencing token) or a waiter (by request key) from the entry of a lease or agent."""
    use = uses[of]
    if isinstance(hung, int):
        del use.holds[hung]
    else:
        del use.waiters[hung]
    if use.is_empty:
        del uses[of]


NO_LOCK, NO_USE = Lock(), Use()
"""These shared empty values are returned for a lock name, lease or agent that has no holds or waiters."""


class Index:
    """Finds holds and waiters by lock name, lease and agent, and counts them by owner and identity.

    Agents are plain tuples here, because those are faster to create than named ones.
    """

    def __init__(self) -> None:
        self.locks = Locks()
        self.leases: dict[int, Use] = {}
        self.agents: dict[tuple[str, int, str], Use] = {}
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
            self.locks.taken(name, by_hold=True).holders[hold.token] = mode
        if hold.lease:
            use_of(self.leases, hold.lease).holds[hold.token] = None
        if hold.agent:
            use_of(self.agents, (hold.key.caller, hold.session, hold.agent)).holds[hold.token] = None
        self.owners[hold.owner] = self.owners.get(hold.owner, 0) + 1
        self.names_held[hold.key.caller] += len(hold.wants)

    def remove_hold(self, hold: Hold) -> None:
        self.bytes -= sizes.of_hold(hold)
        for name, _ in hold.wants:
            del self.locks.by_name[name].holders[hold.token]
            self.locks.forget_if_idle(name)
        if hold.lease:
            take_out(self.leases, hold.lease, hold.token)
        if hold.agent:
            take_out(self.agents, (hold.key.caller, hold.session, hold.agent), hold.token)
        self._disown(hold.owner)
        self.names_held[hold.key.caller] -= len(hold.wants)

    def add_waiter(self, waiter: Waiter) -> None:
        """Indexes a new waiter, and appends it to the queue of each lock that it wants."""
        self.bytes += sizes.of_waiter(waiter)
        for name, mode in waiter.wants:
            self.locks.taken(name).enqueue(waiter.key, waiter.arrival, mode)
        if waiter.session:
            use_of(self.leases, waiter.session).wait(waiter.key)
        if who := waiter.who:
            use_of(self.agents, who).wait(waiter.key)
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
            take_out(self.leases, waiter.session, waiter.key)
        if who := waiter.who:
            take_out(self.agents, who, waiter.key)
        self._disown(waiter.owner)
        self.names_awaited[waiter.key.caller] -= len(waiter.wants)

    def _disown(self, owner: str) -> None:
        self.owners[owner] -= 1
        if not self.owners[owner]:
            del self.owners[owner]
