"""Derived from holds, waiters and delays: which of them stand on a name, and which hang on a lease or an agent."""

from collections import defaultdict

from . import sizes
from .locks import NO_LOCK, Lock, Locks, Use, take_out, use_of
from .tables import Hold, Waiter

LONE_MAX = 512
"""So many holds may wait to be indexed."""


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


class Claims:
    """The index, kept lazily. Most holds have one name, are alone on it, and end before anybody asks about them. Such a
    hold is only noted under its name. Nobody gets the index without these holds in it.
    """

    def __init__(self) -> None:
        self._index = Index()
        self._locks = self._index.locks.by_name
        self._lone: dict[str, Hold] = {}
        """Younger than all holds in the index, which has none of their names."""

    def index(self) -> Index:
        """Whole until the next hold is added."""
        if self._lone:
            for hold in self._lone.values():
                self._index.add_hold(hold)
            self._lone.clear()
        return self._index

    def lock(self, name: str) -> Lock:
        """What stands on this name: NO_LOCK where nothing does."""
        if name in self._lone:
            self.index()
        return self._locks.get(name, NO_LOCK)

    def add_hold(self, hold: Hold) -> None:
        if len(hold.wants) == 1 and len(self._lone) < LONE_MAX:
            name = hold.wants[0][0]
            if name not in self._lone and name not in self._locks:
                self._lone[name] = hold
                return
        self.index().add_hold(hold)

    def remove_hold(self, hold: Hold) -> None:
        if len(hold.wants) != 1 or self._lone.pop(hold.wants[0][0], None) is None:
            self._index.remove_hold(hold)
