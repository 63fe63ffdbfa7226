"""Derived from the tables: what stands on a name, and what hangs on a session, a lease or an agent."""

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
"""Shared by all that has no waiters or delays, which is most. Never written to."""


class Lock:
    """One name: what stands on it. It exists while it is held, waited for, or under a delay."""

    __slots__ = ("delays", "exclusives", "holders", "queue")

    def __init__(self) -> None:
        self.holders: dict[int, Mode] = {}
        """By token, hence in the order of their grants: one EXCLUSIVE or any number of SHARED."""
        self.queue = _NOBODY
        """Arrival numbers, in their order."""
        self.exclusives = _NOBODY
        """Those of the queue that want it EXCLUSIVE."""
        self.delays = _NO_DELAYS

    @property
    def is_idle(self) -> bool:
        return not (self.holders or self.queue or self.delays)

    @property
    def is_exclusive(self) -> bool:
        """Held, or as if held, EXCLUSIVE."""
        alone = len(self.holders) == 1  # as whoever holds it EXCLUSIVE is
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
        """Whether holds and delays leave room for one more in this mode."""
        return not self.is_exclusive if mode is Mode.SHARED else not self.holders and not self.delays


class Locks:
    """All names on which something stands."""

    def __init__(self) -> None:
        self.by_name: dict[str, Lock] = {}
        self.names = Names()
        self._others: dict[str, Lock] = {}
        """Those on which anything but one hold has stood. Each of the rest has one hold, and no waiter."""

    def taken(self, name: str, *, by_hold: bool = False) -> Lock:
        """The lock on which a hold, a waiter or a delay is about to be put. It is made where there is none."""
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
        """The holds and the waiters of all names with this prefix, without a look at each name."""
        others = [lock for name, lock in self._others.items() if name.startswith(prefix)]
        holds = self.names.count(prefix) + sum(len(lock.holders) - 1 for lock in others)
        return holds, sum(len(lock.queue) for lock in others)


class Use:
    """What hangs on a session, a lease, or an agent."""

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
    """Made where there is none yet."""
    use = uses.get(key)
    if use is None:
        use = uses[key] = Use()
    return use


def take_out(uses: dict[KeyT, Use], of: KeyT, hung: int | Key) -> None:
    """A hold by its token, or a waiter by its key."""
    use = uses[of]
    if isinstance(hung, int):
        del use.holds[hung]
    else:
        del use.waiters[hung]
    if use.is_empty:
        del uses[of]


NO_LOCK, NO_USE = Lock(), Use()
"""Of names and keys on which nothing stands."""


class Index:
    """Agents are plain tuples here, which are quicker to make than named ones."""

    def __init__(self) -> None:
        self.locks = Locks()
        self.leases: dict[int, Use] = {}
        self.agents: dict[tuple[str, int, str], Use] = {}
        self.owners: dict[str, int] = {}
        """How many holds and waiters each has, if any."""
        self.names_held: defaultdict[str, int] = defaultdict(int)
        self.names_awaited: defaultdict[str, int] = defaultdict(int)
        """Both by identity: what a new quota begins with."""
        self.bytes = 0
        """Of names and texts, besides what each row takes."""

    def add_hold(self, hold: Hold) -> None:
        """In the order of their tokens."""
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
        """At the ends of its queues."""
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
