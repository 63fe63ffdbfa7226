"""Derived from the tables: what stands on a name, and what hangs on a session, a lease or an agent."""

from collections import OrderedDict
from typing import TypeVar

from .commands import Key, Mode
from .names import Names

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
