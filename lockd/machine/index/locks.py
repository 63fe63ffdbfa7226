"""Indexes holds, waiters and lock delays by lock name and by tree prefix."""

from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping

from lockd.machine.commands import Key, Mode, Slots, Want
from lockd.machine.index.minima import PrefixMinima
from lockd.machine.index.names import SortedNames
from lockd.machine.index.slots import Queue, Semaphore, slot_set
from lockd.machine.tables import LATEST, Delay, DelayKey, Hold, Size, Waiter
from lockd.machine.wants import CONFLICTS, EXCLUSIVE_MODES, SHARED_MODES, TREE_MODES, is_plain

STALE_HEADS_MAX = 32
"""The index of first waiters is updated when it is read, or when more than this many queues have changed."""

_NO_ARRIVALS: list[int] = []
_EMPTY_QUEUE: Queue = OrderedDict()
_NO_QUEUES: dict[Mode, Queue] = {}
_NO_PASSING: dict[Key, int] = {}
_NO_DELAYS: dict[DelayKey, int] = {}
_NO_SEMAPHORE = Semaphore()
"""The empty values that all locks without waiters, delays or slots share. Never modify them."""


class Lock:
    """Tracks the holders, waiters and lock delays of one lock name or one tree. It exists only while there are any."""

    __slots__ = ("arrivals", "delays", "holders", "mode", "name", "passing", "queue", "queues", "semaphore")

    def __init__(self, name: str) -> None:
        self.name = name
        self.mode: Mode | None = None
        """The mode of all the holds and lock delays, or None if there are none. Different modes never coexist."""
        self.holders: dict[int, Mode] = {}
        """The mode of each hold, by fencing token in grant order."""
        self.delays = _NO_DELAYS
        """The end time of each lock delay."""
        self.queue = _EMPTY_QUEUE
        self.arrivals = _NO_ARRIVALS
        """The arrival numbers in `queue`, as a list in which a position can be found by bisection."""
        self.queues = _NO_QUEUES
        """The part of `queue` that waits for each mode. None of these parts is empty."""
        self.passing = _NO_PASSING
        """The horizon of each waiter in `queue` that passes earlier ones."""
        self.semaphore = _NO_SEMAPHORE

    @property
    def is_idle(self) -> bool:
        return not (self.holders or self.queue or self.delays)

    @property
    def delayed_until_ms(self) -> int:
        return max(self.delays.values(), default=0)

    def first_conflict(self, mode: Mode) -> int:
        """Returns the arrival number of the first waiter whose mode conflicts with `mode`, or LATEST."""
        first, conflicts = LATEST, CONFLICTS[mode]
        for other, queue in self.queues.items():
            if other in conflicts:
                first = min(first, next(iter(queue.values())))
        return first

    def mode_of(self, key: Key) -> Mode:
        """Returns the mode for which a waiter in the queue is waiting."""
        return next(mode for mode, queue in self.queues.items() if key in queue)

    def own_semaphore(self) -> Semaphore:
        """Returns a semaphore that is safe to modify, creating one if the lock still has the shared empty value."""
        if self.semaphore is _NO_SEMAPHORE:
            self.semaphore = Semaphore()
        return self.semaphore


NO_LOCK = Lock("")
"""The shared empty value for a name that has no holds, waiters or delays."""


class LockTable:
    """Finds the locks of one kind, either plain names or trees, by name and by prefix.

    The names are sorted in three sets, so that a tree request finds a conflict without scanning the locks beneath it.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, Lock] = {}
        self.written = SortedNames()
        """The locks whose holds or delays are exclusive or for slots."""
        self.read = SortedNames()
        """The locks with shared holds or delays."""
        self.awaited = SortedNames()
        """The locks with waiters."""
        self._others: dict[str, Lock] = {}
        """The locks that have had anything other than a single hold. Every other lock has one hold and no waiters."""
        self._heads = {mode: PrefixMinima() for mode in TREE_MODES}
        """For each mode of a tree, this has the first waiter of each lock that conflicts with it."""
        self._stale_heads: set[str] = set()

    def get_or_create(self, name: str, *, by_hold: bool = False) -> Lock:
        """Returns the lock to which a hold, waiter or delay is about to be added, and creates it if necessary."""
        lock = self.by_name.get(name)
        if lock is None:
            lock = self.by_name[name] = Lock(name)
            if by_hold:
                return lock
        self._others[name] = lock
        return lock

    def occupy(self, lock: Lock, mode: Mode) -> None:
        """Notes that a hold or delay was added to the lock."""
        if lock.mode is None:
            lock.mode = mode
            (self.read if mode in SHARED_MODES else self.written).add(lock.name)

    def vacate(self, lock: Lock) -> None:
        """Notes that a hold or delay was removed from the lock."""
        if not (lock.holders or lock.delays):
            (self.read if lock.mode in SHARED_MODES else self.written).remove(lock.name)
            lock.mode = None
            if not lock.queue:
                self._forget(lock.name)

    def enqueue(self, want: Want, waiter: Waiter) -> None:
        lock = self.get_or_create(want.name)
        if not lock.queue:
            lock.queue, lock.queues, lock.passing, lock.arrivals = OrderedDict(), {}, {}, []
            self.awaited.add(want.name)
        if want.mode not in lock.queues:
            lock.queues[want.mode] = OrderedDict()
        lock.queue[waiter.key] = lock.queues[want.mode][waiter.key] = waiter.arrival
        lock.arrivals.append(waiter.arrival)
        self._note_queue_changed(want.name)

    def dequeue(self, want: Want, key: Key) -> None:
        lock = self.by_name[want.name]
        del lock.arrivals[bisect_left(lock.arrivals, lock.queue.pop(key))], lock.queues[want.mode][key]
        lock.passing.pop(key, None)
        if not lock.queues[want.mode]:
            del lock.queues[want.mode]
        if not lock.queue:
            self.awaited.remove(want.name)
            if lock.mode is None:
                self._forget(want.name)
        self._note_queue_changed(want.name)

    def first_conflict_beneath(self, tree: Want) -> int:
        """Returns the arrival number of the first waiter that conflicts with a tree and has its prefix, or LATEST."""
        self._update_heads()
        return self._heads[tree.mode].minimum(tree.name)

    def _note_queue_changed(self, name: str) -> None:
        self._stale_heads.add(name)
        if len(self._stale_heads) > STALE_HEADS_MAX:
            self._update_heads()

    def _update_heads(self) -> None:
        while self._stale_heads:
            name = self._stale_heads.pop()
            for mode, heads in self._heads.items():
                heads.put(name, self.by_name.get(name, NO_LOCK).first_conflict(mode))

    def beneath(self, names: SortedNames, prefix: str, *, strictly: bool = False) -> Iterator[Lock]:
        """Yields the locks in one of the three sets that start with the prefix. `strictly` omits the prefix itself."""
        for name in names.iter_from(prefix, after=strictly):
            if not name.startswith(prefix):
                return
            yield self.by_name[name]

    def count(self, prefix: str) -> tuple[int, int]:
        """Returns the numbers of holds and waiters on the locks with this prefix, without visiting every lock."""
        others = [lock for name, lock in self._others.items() if name.startswith(prefix)]
        holds = self.written.count(prefix) + self.read.count(prefix)
        holds += sum(len(lock.holders) - 1 for lock in others if lock.mode)
        return holds, sum(len(lock.queue) for lock in others)

    def _forget(self, name: str) -> None:
        del self.by_name[name]
        self._others.pop(name, None)


class TreeTable(LockTable):
    """Keeps the tree locks, and also finds those above a name, with one look-up for each length of their prefixes."""

    def __init__(self) -> None:
        super().__init__()
        self._counts: Counter[int] = Counter()
        """The number of trees for each length of prefix."""
        self._lengths: list[int] = []

    def above(self, name: str) -> list[Lock]:
        """Returns the trees that contain this name, outermost first."""
        found = []
        for length in self._lengths:
            if length > len(name):
                break
            if tree := self.by_name.get(name[:length]):
                found.append(tree)
        return found

    def get_or_create(self, name: str, *, by_hold: bool = False) -> Lock:
        if name not in self.by_name:
            self._count(len(name), 1)
        return super().get_or_create(name, by_hold=by_hold)

    def _forget(self, name: str) -> None:
        super()._forget(name)
        self._count(len(name), -1)

    def _count(self, length: int, change: int) -> None:
        self._counts[length] += change
        if self._counts[length] <= 1:
            self._lengths = sorted(+self._counts)


class Locks:
    """Indexes all locks that are held, waited for or under a lock delay, and finds the ones that overlap a want."""

    def __init__(self, sizes: Mapping[str, Size]) -> None:
        """`sizes` is the state's live table of semaphore sizes."""
        self.names, self.trees, self.sizes = LockTable(), TreeTable(), sizes
        self.special_waiters: set[Key] = set()
        """The waiters that wait for slots or a tree, or that pass other waiters."""

    # -- reading

    def table(self, mode: Mode) -> LockTable:
        return self.trees if mode in TREE_MODES else self.names

    def bound(self, slots: Slots) -> int:
        """Returns how many of a semaphore's slots a request may use, or 0 if there is neither a limit nor a size."""
        size = self.sizes.get(slots.name)
        return min(slots.limit or size.size, size.size) if size else slots.limit

    def enclosing(self, want: Want) -> list[Lock]:
        """Returns the trees above a want, outermost first, and then the want's own lock if it is in use."""
        found = self.trees.above(want.name)
        if want.mode not in TREE_MODES and (lock := self.names.by_name.get(want.name)):
            found.append(lock)
        return found

    def occupying(self, want: Want) -> Iterator[Lock]:
        """Yields the locks whose holds or delays conflict with a want."""
        conflicts = CONFLICTS[want.mode]
        for lock in self.enclosing(want):
            if lock.mode in conflicts:
                yield lock
        if want.mode in TREE_MODES:
            for table in self.names, self.trees:
                yield from table.beneath(table.written, want.name, strictly=table is self.trees)
                if want.mode in EXCLUSIVE_MODES:
                    yield from table.beneath(table.read, want.name, strictly=table is self.trees)

    def awaited(self, want: Want) -> Iterator[Lock]:
        """Yields the locks that overlap a want and have waiters, in any mode."""
        for lock in self.enclosing(want):
            if lock.queue:
                yield lock
        if want.mode in TREE_MODES:
            for table in self.names, self.trees:
                yield from table.beneath(table.awaited, want.name, strictly=table is self.trees)

    def first_conflict(self, want: Want) -> int:
        """Returns the arrival number of the first waiter that conflicts with a want, or LATEST."""
        first = self.first_conflict_beneath(want) if want.mode in TREE_MODES else LATEST
        for lock in self.enclosing(want):
            first = min(first, lock.first_conflict(want.mode))
        return first

    def first_conflict_beneath(self, tree: Want) -> int:
        """Returns the same as first_conflict() for a tree, but ignores the trees with shorter prefixes."""
        return min(self.names.first_conflict_beneath(tree), self.trees.first_conflict_beneath(tree))

    def is_blocked_beneath(self, tree: Want, horizon: int) -> bool:
        """Returns whether a hold, a lock delay or an earlier waiter that has a tree's prefix blocks that tree."""
        is_occupied = any(lock.name.startswith(tree.name) for lock in self.occupying(tree))
        return is_occupied or self.first_conflict_beneath(tree) < horizon

    def count(self, prefix: str) -> tuple[int, int]:
        """Returns the numbers of holds and waiters on the names and trees that start with the prefix."""
        names, trees = self.names.count(prefix), self.trees.count(prefix)
        return names[0] + trees[0], names[1] + trees[1]

    # -- changing

    def add_hold(self, hold: Hold) -> None:
        """Indexes a new hold. Holds must be added in the order of their fencing tokens."""
        for name, mode in hold.wants:
            table = self.table(mode)
            lock = table.get_or_create(name, by_hold=True)
            lock.holders[hold.token] = mode
            table.occupy(lock, mode)
        if hold.slots:
            self._take_slots(hold)

    def load_holds(self, holds: list[Hold]) -> None:
        """Does the same as add_hold() for each hold, in an empty index. It is faster, and sorts the names only once."""
        tables = {mode: self.table(mode) for mode in Mode}
        for hold in holds:
            for name, mode in hold.wants:
                lock = tables[mode].get_or_create(name, by_hold=True)
                lock.holders[hold.token] = mode
                if lock.mode is None:
                    lock.mode = mode
            if hold.slots:
                self._take_slots(hold)
        for table in self.names, self.trees:
            table.read = SortedNames([name for name, lock in table.by_name.items() if lock.mode in SHARED_MODES])
            table.written = SortedNames([name for name, lock in table.by_name.items() if lock.mode not in SHARED_MODES])

    def _take_slots(self, hold: Hold) -> None:
        for slots in hold.slots:
            semaphore = self.names.by_name[slots.name].own_semaphore()
            semaphore.taken |= slot_set(slots.held)
            semaphore.held += slots.take

    def remove_hold(self, hold: Hold) -> None:
        for slots in hold.slots:
            semaphore = self.names.by_name[slots.name].semaphore
            semaphore.taken &= ~slot_set(slots.held)
            semaphore.held -= slots.take
        for name, mode in hold.wants:
            table = self.table(mode)
            lock = table.by_name[name]
            del lock.holders[hold.token]
            table.vacate(lock)

    def add_waiter(self, waiter: Waiter) -> None:
        """Appends a new waiter to the queue of each lock that it wants."""
        for want in waiter.wants:
            self.table(want.mode).enqueue(want, waiter)
        for slots in waiter.slots:
            self.names.by_name[slots.name].own_semaphore().add_request(waiter.key, waiter.arrival, slots)
        if waiter.passes:
            self.note_passing(waiter)
        elif not is_plain(waiter.wants):
            self.special_waiters.add(waiter.key)

    def note_passing(self, waiter: Waiter) -> None:
        """Notes that a queued waiter now passes earlier ones."""
        self.special_waiters.add(waiter.key)
        for name, mode in waiter.wants:
            self.table(mode).by_name[name].passing[waiter.key] = waiter.passes

    def remove_waiter(self, waiter: Waiter) -> None:
        self.special_waiters.discard(waiter.key)
        for slots in waiter.slots:
            self.names.by_name[slots.name].semaphore.remove_request(waiter.key)
        for want in waiter.wants:
            self.table(want.mode).dequeue(want, waiter.key)

    def put_delay(self, delay: Delay) -> None:
        """Indexes a new lock delay, or extends an existing one."""
        table = self.table(delay.mode)
        lock = table.get_or_create(delay.name)
        if lock.delays is _NO_DELAYS:
            lock.delays = {}
        lock.delays[delay.key] = delay.until_ms
        table.occupy(lock, delay.mode)
        if delay.slots:
            lock.own_semaphore().taken |= slot_set(delay.slots)

    def remove_delay(self, delay: Delay) -> None:
        table = self.table(delay.mode)
        lock = table.by_name[delay.name]
        del lock.delays[delay.key]
        if delay.slots:
            lock.semaphore.taken &= ~slot_set(delay.slots)
        table.vacate(lock)
