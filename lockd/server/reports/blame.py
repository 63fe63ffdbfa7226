"""Attributes waiting time to the holds that caused it.

At any instant, a waiter's time is divided equally among the holds that conflict with it. If there are none, it is
divided among the holders of the semaphores that it wants. If there are none of those either, the waiter is only queued
behind another, and its time goes where the time of the oldest such waiter goes. Anything else is unattributed.
A hold that conflicts on two names gets two parts, and waiters for exactly the same locks all follow the oldest among
them. All times are on the cluster's clock, so nobody is blamed for an outage.

The computation replays the period. To keep it linear in long queues and with many shared holders, holds with the same
claim form a pool, and waiters with the same claims form a queue. A pool has a meter that shows how much waiting a hold
would have caused had it always been in the pool, so a hold's share is the difference between two readings. Queues
that blame the same pools form a flow, so that they need no attention when the number of holds in those pools changes.

Most locks are only ever requested alone and exclusively. Such a lock has one holder at a time, who is in the way of all
its waiters, so it needs no replay.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Container, Iterator, Sequence
from heapq import heappop, heappush
from itertools import accumulate

from msgspec import Struct

from lockd.server.reports.source import Selection
from lockd.server.reports.spans import Claim, Claims, Span
from lockd.server.reports.steps import BATCH, Steps, batches
from lockd_client.proto import lockd_pb2 as pb

SCALE = 2**48
"""Shares of a millisecond are integers in units of 1/SCALE, so that adding and removing them leaves no residue."""

CLAIM_BYTES = 1500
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

    watchers: dict[_Queue, None]
    """The queues that must be attributed again when this pool gains its first hold or loses its last."""
    waiters: OrderedDict[Span, _Queue]
    """The waits that would join this pool, oldest first."""
    flows: dict[_Flow, None]
    holds: int = 0
    rate: int = 0
    """The speed at which the meter runs, which is the number of waiters attributed to each hold."""
    offset: int = 0
    """The meter shows `offset + rate * time`."""


class _Flow(Struct, gc=False, eq=False):
    """Divides the time of some waiters equally among the holds in some pools."""

    pools: tuple[_Pool, ...]
    weight: int = 0
    """The number of those waiters, times SCALE."""
    rate: int = 0
    """The amount that this flow currently adds to the rate of each pool."""

    def update(self, now_ms: int) -> None:
        """Sets the pools' meters to run, from now on, according to the present numbers of waiters and holds."""
        holds = 0
        for pool in self.pools:
            holds += pool.holds
        change = (self.weight // holds if holds else 0) - self.rate
        self.rate += change
        for pool in self.pools:
            pool.rate += change
            pool.offset -= change * now_ms


class _Queue(Struct, gc=False, eq=False):
    """Tracks the current waiters that have the same claims."""

    claims: Claims
    conflicts: list[tuple[Claim, _Pool]]
    """The pools whose holds certainly block these waiters, each with the claim that it blocks."""
    semaphores: list[tuple[Claim, _Pool]]
    """The pools of slots that these waiters want. The history does not say whether all slots were taken."""
    waiters: OrderedDict[Span, None]
    followers: dict[_Queue, None]
    """The queues that must be attributed again when a waiter leaves this one."""
    joins: Sequence[_Pool] = ()
    contends: Sequence[_Pool] = ()
    """The pools in `conflicts` and `semaphores`."""
    chain: Sequence[_Queue] = ()
    """While it has waiters, this is the queue itself, followed by the queues ahead that decide its attribution."""
    flow: _Flow | None = None
    weight: int = 0
    """The amount that this queue adds to the weight of its flow."""
    held_up_by: Sequence[Claim] = ()
    booked_ms: int = 0
    """For a set of locks, the waiting time since `booked_ms` will be divided among the claims in `held_up_by`."""

    def in_the_way(self) -> list[tuple[Claim, _Pool]]:
        return [pair for pair in self.conflicts if pair[1].holds] or [pair for pair in self.semaphores if pair[1].holds]

    def oldest_ahead(self, passed: Container[_Queue]) -> _Queue | None:
        """Returns the queue of the oldest contending waiter that arrived no later than the first in this queue."""
        since_ms, oldest = next(iter(self.waiters)).began_ms, None
        for pool in self.contends:
            for wait, queue in pool.waiters.items():
                if wait.began_ms > since_ms:
                    break
                if queue not in passed:
                    since_ms, oldest = wait.began_ms, queue
                    break
        return oldest


class _Moments(Struct, gc=False):
    """Contains either the starts or the ends of the waits for a plain lock, in ascending order."""

    times: list[int]
    sums: list[int]
    """The sums of the first 0, 1, 2 and so on of those times."""

    @classmethod
    def of(cls, times: list[int]) -> _Moments:
        times.sort()  # The history is almost in order already, so this takes linear time.
        return cls(times, [0, *accumulate(times)])

    def elapsed(self, now_ms: int) -> int:
        """Returns the sum of the times that have passed since each moment before `now_ms`."""
        count = bisect_left(self.times, now_ms)
        return count * now_ms - self.sums[count]


def _blame_holder(hold: Span, arrived: _Moments, left: _Moments) -> None:
    """Attributes to a hold of a plain lock the time that was waited for the lock during that hold."""
    if bisect_left(arrived.times, hold.ended_ms) > bisect_right(left.times, hold.began_ms):
        waited_before = arrived.elapsed(hold.began_ms) - left.elapsed(hold.began_ms)
        hold.caused = SCALE * (arrived.elapsed(hold.ended_ms) - left.elapsed(hold.ended_ms) - waited_before)


class Blame:
    """Sets `caused` in the holds of a selection, and divides the waits of sets among their locks."""

    def __init__(self, selection: Selection, only: Span | None = None) -> None:
        """Prepares to attribute the time of all waits, or of `only` that one."""
        self._selection, self._only = selection, only
        self._held_up: defaultdict[Claims, Counter[Claim]] = defaultdict(Counter)
        """For each set of locks, the time for which each of them held up its requests, in units of 1/SCALE ms."""
        self._tree_lengths: list[int] = []
        self._trees: set[str] = set()
        self._pools: dict[_PoolKey, _Pool] = {}
        self._queues: dict[Claims, _Queue] = {}
        self._flows: dict[tuple[_Pool, ...], _Flow] = {}
        self._replayed: list[Span] = []
        self._places: list[_Queue | Sequence[_Pool]] = []
        """The queue of each replayed wait, or the pools of each replayed hold."""
        self._events: list[int] = []
        """A heap of integers that combine a time, an index into `_replayed`, and a bit that is set for a start."""
        self._index_bits = (len(selection.holds) + len(selection.waits)).bit_length()

    def run(self) -> Steps[None]:
        for claims in batches(self._selection.special_claims):
            self._trees.update(claim.name for claim in claims if claim.tree)
            yield
        self._tree_lengths = sorted(set(map(len, self._trees)))
        plain = yield from self._plain_locks()
        waits, holds = yield from self._attribute_plain(plain)
        try:
            yield from self._add_waits(waits)
            yield from self._add_holds(holds)
            yield from self._replay()
        except BaseException:
            self._break_cycles()
            raise

    def divide(self, wait: Span) -> dict[Claim, int]:
        """Divides the time of a wait among the locks that held up the requests for its set, in units of 1/SCALE ms.

        Time in which nothing was in the way is divided like the rest, or equally if there is no rest. This needs run().
        """
        shares = +self._held_up.get(wait.claims, Counter()) or Counter(wait.claims)
        total = shares.total()
        return {claim: SCALE * wait.time_ms * share // total for claim, share in shares.items()}

    def _break_cycles(self) -> None:
        """Unlinks the queues of an unfinished replay from their pools, which the garbage collector does not track."""
        for pool in self._pools.values():
            pool.watchers.clear()
            pool.waiters.clear()
            pool.flows.clear()
        for queue in self._queues.values():
            queue.followers.clear()
            queue.chain = ()

    # -- plain locks

    def _plain_locks(self) -> Steps[dict[Claims, list[Span]]]:
        """Returns the waits for each lock that is not part of any set, tree lock, semaphore or shared request."""
        mixed: set[str] = set()
        for claims in batches(self._selection.special_claims):
            mixed.update([claim.name for claim in claims])
            yield
        plain: dict[Claims, list[Span]] = {}
        for waits in batches(self._selection.waits):
            for wait in waits:
                if wait.claims in plain:
                    plain[wait.claims].append(wait)
                elif (name := wait.claims[0].name) not in mixed and not (self._trees and self._trees_above(name)):
                    self._selection.source.reserve(PLAIN_LOCK_BYTES)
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
                if found := moments.get(hold.claims):
                    _blame_holder(hold, *found)
                else:
                    other_holds.append(hold)
            yield
        return other_waits, other_holds

    # -- preparing the replay

    def _add_waits(self, all_waits: list[Span]) -> Steps[None]:
        period = self._selection.period
        for waits in batches(all_waits, BATCH // 4):
            for wait in waits:
                if period.overlap_ms(wait.began_ms, wait.ended_ms):
                    queue = self._queues.get(wait.claims) or self._new_queue(wait.claims)
                    self._schedule(wait, queue)
            yield
        for queues in batches(self._queues.values(), BATCH // 4):
            for queue in queues:
                queue.joins = self._pools_joined(queue.claims)
            yield

    def _add_holds(self, all_holds: list[Span]) -> Steps[None]:
        period = self._selection.period
        for holds in batches(all_holds if self._pools else ()):
            for hold in holds:
                if (pools := self._pools_joined(hold.claims)) and period.overlap_ms(hold.began_ms, hold.ended_ms):
                    self._schedule(hold, pools)
            yield

    def _schedule(self, span: Span, place: _Queue | Sequence[_Pool]) -> None:
        index, bits, until_ms = len(self._replayed), self._index_bits, self._selection.period.until_ms
        self._replayed.append(span)
        self._places.append(place)
        heappush(self._events, (span.began_ms << bits | index) << 1 | 1)
        heappush(self._events, ((span.ended_ms if span.ended_ms < until_ms else until_ms) << bits | index) << 1)

    def _new_queue(self, claims: Claims) -> _Queue:
        self._selection.source.reserve(CLAIM_BYTES * len(claims))
        queue = self._queues[claims] = _Queue(claims, [], [], OrderedDict(), {})
        for claim in claims:
            for key in self._contending(claim):
                if key not in self._pools:
                    self._pools[key] = _Pool({}, OrderedDict(), {})
                is_semaphore = claim.mode == pb.SLOTS == (key.mode if isinstance(key, Claim) else key[1])
                (queue.semaphores if is_semaphore else queue.conflicts).append((claim, self._pools[key]))
        queue.contends = [pool for _, pool in queue.conflicts + queue.semaphores]
        return queue

    def _contending(self, claim: Claim) -> Iterator[_PoolKey]:
        """Yields the keys of the pools whose holds can make a request with this claim wait."""
        known, trees = self._selection.special_claims, self._trees_above(claim.name)
        for mode in _MODES:
            if mode == claim.mode == pb.SHARED:
                continue
            if claim.tree:
                yield claim.name, mode
            elif (same_name := Claim(claim.name, mode)) in known or mode == pb.EXCLUSIVE:
                yield same_name  # `known` omits single exclusive locks, so the exclusive pool is always needed.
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
            # Attribution waits for the last event of a millisecond, so that a change from one holder to the next
            # leaves the queue's attribution as it is.
            if not events or events[0] >> bits + 1 > now_ms:
                changed = [(pool, holds) for pool, holds in holds_before.items() if pool.holds != holds]
                holds_before.clear()
                for pool, holds in changed:
                    if not (holds and pool.holds):
                        stale |= pool.watchers
                    for flow in pool.flows:
                        flow.update(now_ms)
                    work += len(pool.flows)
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
        stale[queue] = None
        if arrives:
            queue.waiters[wait] = None
            for pool in queue.joins:
                pool.waiters[wait] = queue
        else:
            stale |= queue.followers
            del queue.waiters[wait]
            for pool in queue.joins:
                pool.waiters.pop(wait, None)

    def _attribute(self, queue: _Queue, now_ms: int) -> int:
        """Decides where the time of a queue's waiters goes from now on, and returns a measure of the work done."""
        for claim in queue.held_up_by:
            self._held_up[queue.claims][claim] += queue.weight * (now_ms - queue.booked_ms) // len(queue.held_up_by)
        if queue.flow:
            self._add_weight(queue.flow, -queue.weight, now_ms)
        for member in queue.chain:
            member.followers.pop(queue, None)
            for pool in member.contends:
                pool.watchers.pop(queue, None)
        queue.flow, queue.chain, queue.held_up_by, queue.booked_ms = None, (), (), now_ms
        queue.weight = SCALE * (len(queue.waiters) if self._only is None else self._only in queue.waiters)
        if not queue.weight:
            return 1

        last, chain, blockers = queue, {queue: None}, queue.in_the_way()
        while not blockers and (ahead := last.oldest_ahead(chain)):
            last, chain[ahead], blockers = ahead, None, ahead.in_the_way()
        queue.chain = list(chain)
        for member in chain:
            member.followers[queue] = None
            for pool in member.contends:
                pool.watchers[queue] = None
        if blockers:
            pools = tuple([pool for _, pool in blockers])
            queue.flow = self._flows.get(pools) or _Flow(pools)
            self._add_weight(queue.flow, queue.weight, now_ms)
        if len(queue.claims) > 1:
            if len(chain) > 1:
                joined = set(queue.chain[1].joins)
                blockers = [pair for pair in queue.conflicts + queue.semaphores if pair[1] in joined]
            queue.held_up_by = list({claim for claim, _ in blockers})
        return len(chain) + len(queue.claims)

    def _add_weight(self, flow: _Flow, weight: int, now_ms: int) -> None:
        """Changes the weight of a flow. A flow is registered only while it has any."""
        if not flow.weight:
            self._flows[flow.pools] = flow
            for pool in flow.pools:
                pool.flows[flow] = None
        flow.weight += weight
        flow.update(now_ms)
        if not flow.weight:
            del self._flows[flow.pools]
            for pool in flow.pools:
                pool.flows.pop(flow, None)
