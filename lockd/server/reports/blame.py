"""Attributes waiting time to the holds that caused it.

At any instant, a waiter's time is divided equally among the holds that conflict with it. If there are none, it is
divided among the holders of the semaphores that it wants. If there are none of those either, the waiter is only queued
behind another, and its time goes where the time of the oldest such waiter goes. Anything else is unattributed.

The computation replays the period. To keep it linear in long queues and with many shared holders, holds with the same
claim form a pool, and waiters with the same claims form a queue. A pool has a meter that shows how much waiting a hold
would have caused had it always been in the pool, so a hold's share is the difference between two readings.

Most locks are only ever requested alone and exclusively. Such a lock has one holder at a time, who is in the way of all
its waiters, so it needs no replay.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import accumulate

from msgspec import Struct

from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Claim, Claims, Span
from lockd.server.reports.steps import BATCH, Steps, batches, discard
from lockd_client.proto import lockd_pb2 as pb

SCALE = 2**48
"""Shares of a millisecond are integers in units of 1/SCALE, so that adding and removing them leaves no residue."""

SLICES = 2048
"""The period is cut into this many slices. A hold is replayed only if it shares one with a wait that it could block."""

CLAIM_BYTES = 1200
"""The estimated memory for one claim of a queue, together with its pools."""

PLAIN_LOCK_BYTES = 700

_PoolKey = Claim | tuple[str, pb.Mode]
"""A claim stands for the holds with that claim. A prefix and a mode stand for all holds beneath it in that mode."""

_MODES = (pb.EXCLUSIVE, pb.SHARED, pb.SLOTS)


def milliseconds(scaled: int) -> int:
    """Rounds a time in units of 1/SCALE ms to whole milliseconds."""
    return (scaled + SCALE // 2) // SCALE


class _Pool(Struct, gc=False, eq=False):
    """Tracks the current holds and waiters that have the same effect on other requests."""

    blocked: "dict[_Queue, None]"
    """The queues that currently have waiters and contend with this pool."""
    queues: "dict[_Queue, None]"
    """The queues that currently have waiters and would join this pool."""
    followers: "dict[_Queue, None]"
    """The queues without a holder in their way whose attribution depends on this pool."""
    wanted: int = 0
    """A bit for each slice of the period in which this pool may have blocked a waiter."""
    holds: int = 0
    rate: int = 0
    """The speed at which the meter runs, which is the number of waiters attributed to each hold."""
    offset: int = 0
    """The meter shows `offset + rate * time`."""


class _Queue(Struct, gc=False, eq=False):
    """Tracks the current waiters that have the same claims."""

    claims: Claims
    conflicts: list[tuple[Claim, _Pool]]
    """The pools whose holds certainly block these waiters, each with the claim that it blocks."""
    semaphores: list[tuple[Claim, _Pool]]
    """The pools of slots that these waiters want. The history does not say whether all slots were taken."""
    waiters: dict[Span, None]
    joins: Sequence[_Pool] = ()
    follows: Sequence[_Pool] = ()
    blamed: Sequence[tuple[Claim, _Pool]] = ()
    rate: int = 0
    """The amount that this queue currently adds to the rate of each pool in `blamed`."""
    shares: Sequence[tuple[Claim, int]] = ()
    shares_since_ms: int = 0
    """For a set of locks, `shares` has the waiting time per millisecond that counts for each claim since this time."""

    @property
    def since_ms(self) -> int:
        return next(iter(self.waiters)).began_ms

    def in_the_way(self) -> list[tuple[Claim, _Pool]]:
        return [pair for pair in self.conflicts if pair[1].holds] or [pair for pair in self.semaphores if pair[1].holds]


class _Moments(Struct, gc=False):
    """Holds either the starts or the ends of the waits for a plain lock, in ascending order."""

    times: list[int]
    sums: list[int]
    """The sums of the first 0, 1, 2 and so on of those times."""

    @classmethod
    def of(cls, times: list[int]) -> "_Moments":
        times.sort()  # The history is almost in order already, so this takes linear time.
        return cls(times, [0, *accumulate(times)])

    def elapsed(self, now_ms: int) -> int:
        """Returns the sum of the times that have passed since each moment before `now_ms`."""
        count = bisect_left(self.times, now_ms)
        return count * now_ms - self.sums[count]


class Blame:
    """Sets `caused` in the holds of a selection, and divides the waits of sets among their locks."""

    def __init__(self, selection: Selection, only: Span | None = None) -> None:
        """Prepares to attribute the time of all waits, or of `only` that one."""
        self._selection, self._only = selection, only
        self.waits_of_sets: defaultdict[Claim, int] = defaultdict(int)
        """The time, in units of 1/SCALE ms, for which each lock held up requests for several locks."""
        self._tree_lengths: list[int] = []
        self._trees: set[str] = set()
        self._pools: dict[_PoolKey, _Pool] = {}
        self._queues: dict[Claims, _Queue] = {}
        self._replayed: list[Span] = []
        self._places: list[_Queue | Sequence[_Pool]] = []
        """The queue of each replayed wait, or the pools of each replayed hold."""
        self._events: list[int] = []
        """A heap of integers that combine a time, an index into `_replayed`, and a bit that is set for a start."""
        self._index_bits = (len(selection.holds) + len(selection.waits)).bit_length()
        self._slice_ms = (selection.period.until_ms - selection.period.from_ms) // SLICES + 1

    def run(self) -> Steps[None]:
        for claims in batches(self._selection.claims):
            self._trees.update(claim.name for claim in claims if claim.tree)
            yield
        self._tree_lengths = sorted(set(map(len, self._trees)))
        plain = yield from self._plain_locks()
        waits, holds = yield from self._attribute_plain(plain)
        yield from discard(plain)
        try:
            yield from self._add_waits(waits)
            yield from self._add_holds(holds)
            yield from self._replay()
        except BaseException:
            self._break_cycles()
            raise
        for items in (self._replayed, self._places, self._queues, self._pools):
            yield from discard(items)

    def _break_cycles(self) -> None:
        """Unlinks the queues of an unfinished replay from their pools, which the garbage collector does not track."""
        for pool in self._pools.values():
            pool.blocked.clear()
            pool.queues.clear()
            pool.followers.clear()

    # -- plain locks

    def _plain_locks(self) -> Steps[dict[Claims, list[Span]]]:
        """Returns the waits for each lock that is not part of any set, tree lock, semaphore or shared request."""
        mixed: set[str] = set()
        for claims in batches(self._selection.claims):
            mixed.update([name for name, mode, _ in claims if mode != pb.EXCLUSIVE or self._trees_above(name)])
            yield
        for claims_of_sets in batches(self._selection.sets, BATCH // 4):
            mixed.update([claim.name for claims in claims_of_sets for claim in claims])
            yield
        plain: dict[Claims, list[Span]] = {}
        for waits in batches(self._selection.waits):
            for wait in waits:
                if wait.claims in plain:
                    plain[wait.claims].append(wait)
                elif wait.claims[0].name not in mixed:
                    self._selection.source.memory.add(PLAIN_LOCK_BYTES)
                    plain[wait.claims] = [wait]
            yield
        return plain

    def _attribute_plain(self, plain: dict[Claims, list[Span]]) -> Steps[tuple[list[Span], list[Span]]]:
        """Attributes the waits for plain locks, and returns the waits and the holds of all other locks."""
        from_ms, until_ms = self._selection.period
        moments: dict[Claims, tuple[_Moments, _Moments]] = {}
        for claims, waits in plain.items():
            starts, ends = list[int](), list[int]()
            for batch in batches(waits if self._only is None else [self._only] * (self._only in waits)):
                starts += [wait.began_ms if wait.began_ms > from_ms else from_ms for wait in batch]
                ends += [wait.ended_ms if wait.ended_ms < until_ms else until_ms for wait in batch]
                yield
            sorted_starts = _Moments.of(starts)
            yield
            moments[claims] = sorted_starts, _Moments.of(ends)
        other_waits, other_holds = list[Span](), list[Span]()
        for batch in batches(self._selection.waits):
            other_waits += [wait for wait in batch if wait.claims not in plain]
            yield
        for batch in batches(self._selection.holds):
            for hold in batch:
                found = moments.get(hold.claims)
                if found is None:
                    other_holds.append(hold)
                    continue
                (arrived, left), began_ms, ended_ms = found, hold.began_ms, hold.ended_ms
                if bisect_left(arrived.times, ended_ms) > bisect_right(left.times, began_ms):  # A wait overlaps it.
                    waited_before = arrived.elapsed(began_ms) - left.elapsed(began_ms)
                    hold.caused = SCALE * (arrived.elapsed(ended_ms) - left.elapsed(ended_ms) - waited_before)
            yield
        yield from discard(moments)
        return other_waits, other_holds

    # -- preparing the replay

    def _add_waits(self, all_waits: list[Span]) -> Steps[None]:
        period = self._selection.period
        for waits in batches(all_waits, BATCH // 4):
            for wait in waits:
                if period.time_of(wait):
                    queue = self._queues.get(wait.claims) or self._new_queue(wait.claims)
                    slices = self._slices(wait)
                    for _, pool in queue.conflicts + queue.semaphores:
                        pool.wanted |= slices
                    self._schedule(wait, queue)
            yield
        for queues in batches(self._queues.values(), BATCH // 4):
            for queue in queues:
                queue.joins = self._pools_joined(queue.claims)
            yield

    def _add_holds(self, all_holds: list[Span]) -> Steps[None]:
        period = self._selection.period
        claims: Claims = ()
        pools: list[_Pool] = []
        wanted = 0
        for holds in batches(all_holds if self._pools else ()):
            for hold in holds:
                if hold.claims is not claims:
                    claims, pools, wanted = hold.claims, self._pools_joined(hold.claims), 0
                    for pool in pools:
                        wanted |= pool.wanted
                if wanted and wanted & self._slices(hold) and period.time_of(hold):
                    self._schedule(hold, pools)
            yield

    def _slices(self, span: Span) -> int:
        """Returns a bit for each slice of the period that the span touches."""
        first = (span.began_ms - self._selection.period.from_ms) // self._slice_ms
        last = (span.ended_ms - self._selection.period.from_ms) // self._slice_ms
        if first == last:
            return 1 << first
        return (2 << min(last, SLICES)) - (1 << max(first, 0))

    def _schedule(self, span: Span, place: _Queue | Sequence[_Pool]) -> None:
        index, bits, until_ms = len(self._replayed), self._index_bits, self._selection.period.until_ms
        self._replayed.append(span)
        self._places.append(place)
        heappush(self._events, (span.began_ms << bits | index) << 1 | 1)
        heappush(self._events, ((span.ended_ms if span.ended_ms < until_ms else until_ms) << bits | index) << 1)

    def _new_queue(self, claims: Claims) -> _Queue:
        self._selection.source.memory.add(CLAIM_BYTES * len(claims))
        queue = self._queues[claims] = _Queue(claims, [], [], {})
        for claim in claims:
            for key in self._contending(claim):
                if key not in self._pools:
                    self._pools[key] = _Pool({}, {}, {})
                is_semaphore = claim.mode == key[1] == pb.SLOTS
                (queue.semaphores if is_semaphore else queue.conflicts).append((claim, self._pools[key]))
        return queue

    def _contending(self, claim: Claim) -> Iterator[_PoolKey]:
        """Yields the keys of the pools whose holds can make a request with this claim wait."""
        known, trees = self._selection.claims, self._trees_above(claim.name)
        for mode in _MODES:
            if mode == claim.mode == pb.SHARED:
                continue
            if claim.tree:
                yield claim.name, mode
            elif (same_name := Claim(claim.name, mode)) in known:
                yield same_name
            for prefix in trees:
                is_beneath = claim.tree and prefix == claim.name
                if not is_beneath and (above := Claim(prefix, mode, tree=True)) in known:
                    yield above

    def _pools_joined(self, claims: Claims) -> list[_Pool]:
        """Returns the pools that a hold with these claims belongs to, leaving out those that block no waiter."""
        keys: list[_PoolKey] = list(claims)
        if self._trees:
            keys += [(prefix, claim.mode) for claim in claims for prefix in self._trees_above(claim.name)]
        return [self._pools[key] for key in keys if key in self._pools]

    def _trees_above(self, name: str) -> list[str]:
        return [name[:length] for length in self._tree_lengths if length <= len(name) and name[:length] in self._trees]

    # -- replaying

    def _replay(self) -> Steps[None]:
        events, bits, from_ms = self._events, self._index_bits, self._selection.period.from_ms
        index_mask, work = (1 << bits) - 1, 0
        holds_before: dict[_Pool, int] = {}
        stale: dict[_Queue, None] = {}
        while events:
            event = heappop(events)
            index, now_ms = event >> 1 & index_mask, event >> bits + 1
            span, place = self._replayed[index], self._places[index]
            now_ms = now_ms if now_ms > from_ms else from_ms
            if isinstance(place, _Queue):
                self._move_waiter(span, place, stale, arrives=bool(event & 1))
            else:
                change = 1 if event & 1 else -1
                for pool in place:
                    holds_before.setdefault(pool, pool.holds)
                    pool.holds += change
                    span.caused -= change * (pool.offset + pool.rate * now_ms)
            # Attribution waits for the last event of a millisecond, so that a hand-over from one holder to the next
            # leaves the queue's attribution as it is.
            if not events or events[0] >> bits + 1 > now_ms:
                for pool, holds in holds_before.items():
                    if pool.holds != holds:
                        stale |= pool.blocked
                        stale |= pool.followers
                holds_before.clear()
                while stale:
                    work += self._attribute(stale.popitem()[0], now_ms)
                    if work >= BATCH:
                        work = 0
                        yield
            work += 1
            if work >= BATCH:
                work = 0
                yield

    def _move_waiter(self, wait: Span, queue: _Queue, stale: dict[_Queue, None], *, arrives: bool) -> None:
        """Adds a waiter to its queue or removes it, and notes which queues must be attributed again."""
        if arrives:
            if not queue.waiters:
                for _, pool in queue.conflicts + queue.semaphores:
                    pool.blocked[queue] = None
                for pool in queue.joins:
                    pool.queues[queue] = None
            queue.waiters[wait] = None
        else:
            del queue.waiters[wait]
            if not queue.waiters:
                for _, pool in queue.conflicts + queue.semaphores:
                    pool.blocked.pop(queue, None)
                for pool in queue.joins:
                    pool.queues.pop(queue, None)
        stale[queue] = None
        for pool in queue.joins:
            if pool.followers:
                stale |= pool.followers

    def _attribute(self, queue: _Queue, now_ms: int) -> int:
        """Decides where the time of a queue's waiters goes from now on, and returns a measure of the work done."""
        for _, pool in queue.blamed:
            pool.rate -= queue.rate
            pool.offset += queue.rate * now_ms
        for pool in queue.follows:
            pool.followers.pop(queue, None)
        queue.blamed = queue.follows = ()
        weight = SCALE * (len(queue.waiters) if self._only is None else self._only in queue.waiters)
        ahead, work = None, len(queue.claims)
        if weight:
            queue.blamed = queue.in_the_way()
            if not queue.blamed:
                ahead, work = self._follow(queue)
            conflicts = 0
            for _, pool in queue.blamed:
                conflicts += pool.holds
            queue.rate = weight // conflicts if conflicts else 0
            for _, pool in queue.blamed:
                pool.rate += queue.rate
                pool.offset -= queue.rate * now_ms
        if len(queue.claims) > 1:
            self._divide(queue, weight, ahead, now_ms)
        return work

    def _follow(self, queue: _Queue) -> tuple[_Queue | None, int]:
        """Follows the oldest waiters ahead of a queue until one has holds in its way, and blames those holds.

        Returns the queue that is directly ahead, if there is one, and a measure of the work done.
        """
        chain, current, work = {queue: None}, queue, 0
        follows: list[_Pool] = []
        while not queue.blamed:
            pools = [pool for _, pool in current.conflicts + current.semaphores]
            follows += pools
            others = [other for pool in pools for other in pool.queues if other not in chain]
            work += 1 + len(pools) + len(others)
            oldest = min(others, key=lambda other: other.since_ms, default=None)
            if oldest is None or oldest.since_ms > current.since_ms:
                break
            current, chain[oldest] = oldest, None
            queue.blamed = current.in_the_way()
        queue.follows = follows + [pool for _, pool in current.conflicts + current.semaphores]
        for pool in queue.follows:
            pool.followers[queue] = None
        return (list(chain)[1] if len(chain) > 1 else None), work

    def _divide(self, queue: _Queue, weight: int, ahead: _Queue | None, now_ms: int) -> None:
        """Books the time that a set's waiters have waited so far, and decides which locks it counts for from now on."""
        for claim, share in queue.shares:
            self.waits_of_sets[claim] += share * (now_ms - queue.shares_since_ms)
        queue.shares_since_ms = now_ms
        if queue.blamed and ahead is None:
            queue.shares = [(claim, queue.rate * pool.holds) for claim, pool in queue.blamed]
            return
        claims = set(queue.claims)
        if ahead is not None:
            joined = set(ahead.joins)
            claims = {claim for claim, pool in queue.conflicts + queue.semaphores if pool in joined}
        queue.shares = [(claim, weight // len(claims)) for claim in claims] if weight else ()
