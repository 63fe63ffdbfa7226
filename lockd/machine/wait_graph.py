"""Finds deadlocks that involve slots, trees or conversions, and resolves them by reordering waiters if possible.

With slots, a cycle does not prove a deadlock, because a holder outside the cycle may release a slot. So the search
copies the holds and waiters that a request waits for into an index of its own, and removes every agent that could
finish. The agents that remain are stuck.

A stuck waiter A *passes* an earlier waiter B if B is waiting, directly or indirectly, for a hold of A's agent. From
then on, A ignores B and all later waiters. This lets the holders beneath a waiting freeze acquire further locks and
finish. A request is *plain* if it is not for slots or a tree and is not a Convert. Two plain requests never pass each
other.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, singledispatch
from itertools import islice

from msgspec.structs import replace

from lockd.machine import blocking
from lockd.machine.commands import Agent, Key, Want
from lockd.machine.constants import SEARCHES_REPEATED_PER_ENTRY
from lockd.machine.deadlock import Budget, NotPlain, SearchTooLong, find_cycle
from lockd.machine.excerpt import Excerpt
from lockd.machine.index.locks import Locks
from lockd.machine.outcomes import Deadlock
from lockd.machine.state import State
from lockd.machine.tables import CycleLink, Hold, Waiter
from lockd.machine.transaction import Transaction
from lockd.machine.wants import CONFLICTS, TREE_MODES, conflict, is_plain, overlap, slots_of

FEW_HOLDS = 64
"""If an agent has more holds than this, a search is cheaper than checking first whether anybody waits for them."""

PartyId = Agent | Key
"""A party is an agent, or a single request that has no agent."""


@dataclass(slots=True)
class Verdict:
    """Describes what happens if a request waits. None of it has been applied to the state."""

    passes: dict[Key, int] = field(default_factory=dict)
    """The new horizon of each waiter that has to pass others. The request itself may be one of them."""
    cycle: tuple[CycleLink, ...] = ()
    """The deadlock that remains after passing, if there is one."""
    is_unchecked: bool = False
    """True if the search reached its limit, so that there may be a deadlock after all."""
    is_deferred: bool = False
    """True if the entry's other searches had used most of its steps, so that a later entry has to search again."""


def examine(txn: Transaction, request: Waiter, *, may_wait: bool, converts: Hold | None = None) -> Verdict:
    """Checks a blocked request. If it may not wait, only the request itself can pass others.

    For a Convert, `converts` is its hold, and `request` has only the wants that this hold does not cover.
    """
    agent = request.agent_id
    if not converts and not (agent and txn.state.of_agent(agent).holds):
        return Verdict()
    return search(txn, request, may_wait=may_wait, converts=converts)


@singledispatch
def search(txn: Transaction, request: Waiter, *, may_wait: bool, converts: Hold | None) -> Verdict:
    """Searches for a deadlock within this entry's limits. before_v7.py registers the rule for old entries."""
    state, verdict = txn.state, Verdict()
    must_defer = may_wait and (txn.search_budget.is_low or bool(state.scalars.resizing))
    try:
        _examine_excerpt(txn, request, verdict, may_wait=may_wait, converts=converts)
        if verdict.is_unchecked and not verdict.cycle and list(verdict.passes) == [request.key]:
            # The request has passed the crowd, so a second excerpt is likely to be complete.
            verdict.is_unchecked, ahead = False, replace(request, passes=verdict.passes[request.key])
            _examine_excerpt(txn, ahead, verdict, may_wait=may_wait, converts=converts)
    except SearchTooLong:
        verdict.is_unchecked = True
    if not verdict.is_unchecked or _is_settled(state, request, verdict, converts):
        verdict.is_unchecked = False
        return verdict
    if must_defer or not txn.may_search_all(can_be_repeated=may_wait):
        # Passing a tree that waits for the agent needs no search, so it need not wait for one.
        deferred = Verdict(is_unchecked=True, is_deferred=True)
        _pass_trees(state, request, deferred, may_wait=may_wait, converts=converts)
        return deferred
    with txn.searching_all() as budget:
        full = examine_all(state, request, budget, may_wait=may_wait, converts=converts)
    return verdict if full.is_unchecked and (verdict.cycle or verdict.passes) else full


def _is_settled(state: State, request: Waiter, verdict: Verdict, converts: Hold | None) -> bool:
    """Returns whether an incomplete search has unblocked the request, or found a cycle that no passing can resolve."""
    if verdict.cycle:
        return is_plain(request.wants) and not state.locks.special_waiters
    horizon, own = verdict.passes.get(request.key, request.horizon), converts.token if converts else 0
    return not blocking.is_blocked(state.locks, request.wants, request.slots, horizon, own)


def repeat_searches(txn: Transaction) -> None:
    """Checks the waiters whose searches were cut short by those of others, in arrival order, while steps last."""
    state = txn.state
    for key in list(islice(state.unsearched, SEARCHES_REPEATED_PER_ENTRY)):
        if txn.search_budget.is_low or not txn.may_search_all() or state.scalars.resizing:
            return
        waiter = replace(state.waiters[key], needs_search=False)
        state.put_waiter(waiter)
        verdict = examine(txn, waiter, may_wait=True)
        if verdict.cycle:
            txn.end_wait(waiter, Deadlock(verdict.cycle), "deadlock", cycle=verdict.cycle)
        else:
            txn.let_pass(verdict.passes)


def _examine_excerpt(
    txn: Transaction, request: Waiter, verdict: Verdict, *, may_wait: bool, converts: Hold | None
) -> None:
    """Searches only the rows that matter (excerpt.py), within the steps that the entry has left."""
    state, budget, held = txn.state, txn.search_budget, _tokens_of(txn.state, request, converts)
    is_plain_request = not converts and is_plain(request.wants)
    if is_plain_request and not may_wait and not state.locks.special_waiters:
        return
    blocked = _pass_trees(state, request, verdict, may_wait=may_wait, converts=converts)
    if blocked is None or (len(held) <= FEW_HOLDS and not _is_awaited(state, request, held)):
        return
    if may_wait and budget.is_spent:
        raise SearchTooLong  # a later entry repeats the search
    budget.top_up()
    excerpt = Excerpt(state, budget, held)
    excerpt.follow_request(blocked)
    verdict.is_unchecked = excerpt.is_partial
    if not excerpt.reaches_own:
        return
    if converts:
        excerpt.holds[converts.token] = converts
    rows = excerpt.as_state()
    verdict.is_unchecked = excerpt.is_partial
    if is_plain_request and may_wait and not blocked.passes:
        with suppress(NotPlain):
            verdict.cycle = find_cycle(rows, blocked, budget, state.locks.special_waiters)
            return
    _resolve(WaitGraph(rows, [blocked], budget, converts), blocked, verdict, may_wait=may_wait)


def examine_all(state: State, request: Waiter, budget: Budget, *, may_wait: bool, converts: Hold | None) -> Verdict:
    """Searches the whole state. This is needed only if an excerpt was not conclusive."""
    verdict, special = Verdict(), state.locks.special_waiters
    try:
        if not converts and is_plain(request.wants) and (may_wait or not special):
            try:
                return Verdict(cycle=find_cycle(state, request, budget, special) if may_wait else ())
            except NotPlain:
                budget.restart()
        blocked = _pass_trees(state, request, verdict, may_wait=may_wait, converts=converts)
        if blocked and _is_awaited(state, request, _tokens_of(state, request, converts)):
            _resolve(WaitGraph(state, [blocked], budget, converts), blocked, verdict, may_wait=may_wait)
    except SearchTooLong:
        verdict.is_unchecked = True
    return verdict


def _pass_trees(
    state: State, request: Waiter, verdict: Verdict, *, may_wait: bool, converts: Hold | None
) -> Waiter | None:
    """Lets a request pass the trees that wait for its agent. Returns it with its horizon if it still needs a search."""
    locks, own = state.locks, converts.token if converts else 0
    if not may_wait and blocking.is_blocked(locks, request.wants, request.slots, horizon=0, own=own):
        return None  # even passing every waiter would not help
    if arrival := _first_tree_to_pass(state, request, _tokens_of(state, request, converts)):
        verdict.passes[request.key] = arrival
        request = replace(request, passes=arrival)
        if not blocking.is_blocked(locks, request.wants, request.slots, arrival, own):
            return None
    return request


def _resolve(graph: WaitGraph, request: Waiter, verdict: Verdict, *, may_wait: bool) -> None:
    if graph.waits_for_itself(request):
        graph.let_pass(request.key, verdict.passes, others=may_wait)
        if may_wait:
            verdict.cycle = graph.cycle(request.key)


def _tokens_of(state: State, request: Waiter, converts: Hold | None) -> Collection[int]:
    """Returns the fencing tokens of the holds that last for as long as a request waits."""
    if agent := request.agent_id:
        return state.of_agent(agent).holds.keys()
    return [converts.token] if converts else []


def _wants_of(state: State, tokens: Collection[int]) -> Iterator[Want]:
    return (want for token in tokens for want in state.holds[token].wants)


def _is_awaited(state: State, request: Waiter, held: Collection[int]) -> bool:
    """Returns whether anybody may be waiting for these holds. If not, their agent's request cannot close a cycle."""
    return any(
        any(state.locks.awaited(each)) or any(overlap(each, want) for want in request.wants)
        for each in _wants_of(state, held)
    )


def _first_tree_to_pass(state: State, request: Waiter, held: Collection[int]) -> int:
    """Returns the arrival number of the first waiting tree that blocks the request and is blocked by `held`, or 0.

    This is the usual case under a freeze. It needs no search, so it works however many requests are waiting.
    """
    arrivals = [
        next(iter(queue.values()))
        for want in request.wants
        for tree in state.trees_above(want.name)
        for mode, queue in tree.queues.items()
        if mode in CONFLICTS[want.mode] and _blocks(state, held, Want(tree.name, mode))
    ]
    return min([arrival for arrival in arrivals if arrival < request.horizon], default=0)


def _blocks(state: State, held: Collection[int], tree: Want) -> bool:
    """Returns whether one of these holds blocks a tree. It scans them or the tree's blockers, whichever are fewer."""
    pairs = zip(_wants_of(state, held), state.locks.occupying(tree), strict=False)
    return any(conflict(tree, want) or not lock.holders.keys().isdisjoint(held) for want, lock in pairs)


@dataclass(slots=True)
class _Party:
    """Groups the waiters of one party with those of its holds that block anybody in the graph."""

    waiters: dict[Key, Waiter]
    holds: dict[int, Hold] = field(default_factory=dict)


_Visited = dict[object, int]
"""The latest horizon up to which a search has followed each want."""


class WaitGraph:
    """Tracks which parties are stuck, among the starting waiters and everyone they wait for, directly or indirectly.

    All methods raise SearchTooLong when the budget runs out.
    """

    def __init__(self, state: State, starts: Iterable[Waiter], budget: Budget, converts: Hold | None = None) -> None:
        """Builds the graph from queued waiters, or from one new request. For a Convert, `converts` is its hold."""
        self._state, self._budget, self._converts = state, budget, converts
        self._starts = list(starts)
        self._parties: dict[PartyId, _Party] = {}
        self._waiters: dict[Key, Waiter] = {}
        self._locks = Locks(state.sizes)
        self._collect()
        if any(party.holds for party in self._parties.values()):
            self._index()
            self._remove_finishers()
        else:
            self._parties, self._waiters = {}, {}

    def is_stuck(self, key: Key) -> bool:
        return key in self._waiters

    def waits_for_itself(self, waiter: Waiter) -> bool:
        """Returns whether a waiter is stuck, and waits directly or through others for a hold of its own party."""
        return self._has_holds(waiter) and self._reaches_hold(waiter, self._party_of(waiter), {})

    def let_pass(self, key: Key, passes: dict[Key, int], *, others: bool) -> None:
        """Reorders waiters one at a time, for as long as that can unblock `key`. Adds each new horizon to `passes`."""
        while self.is_stuck(key) and (found := self._next_pass(self._waiters[key], others=others)):
            waiter = replace(found[0], passes=found[1].arrival)
            passes[waiter.key] = waiter.passes
            self._waiters[waiter.key] = self._parties[self._party_of(waiter)].waiters[waiter.key] = waiter
            self._remove_finishers()

    def cycle(self, key: Key, *, through_queues: bool = False) -> tuple[CycleLink, ...]:
        """Returns a deadlock that leads from this waiter to a hold of its own agent, or an empty tuple.

        With `through_queues`, the cycle may also end at one of the agent's waiters. Waiters without an agent cannot
        prove a deadlock, so this removes them from the graph.
        """
        for id in [id for id in self._parties if not isinstance(id, Agent)]:
            self._remove(id)
        self._remove_finishers()
        if not self.is_stuck(key):
            return ()
        start = self._waiters[key]
        if through_queues and not any(isinstance(blocker, Hold) for *_, blocker in self._search(start, {})):
            return ()  # an agent that merely waits behind its own earlier request is not refused
        reached_by: dict[Key, tuple[Waiter, str]] = {}
        for waiter, name, blocker in self._search(start, {}):
            if self._party_of(blocker) == start.agent_id and (through_queues or isinstance(blocker, Hold)):
                links = [CycleLink(waiter.owner, waiter.session, waiter.agent, name)]
                while waiter.key != key:
                    waiter, name = reached_by[waiter.key]  # walks back along the path
                    links.append(CycleLink(waiter.owner, waiter.session, waiter.agent, name))
                return tuple(reversed(links))
            for other in self._parties[self._party_of(blocker)].waiters:
                reached_by.setdefault(other, (waiter, name))
        return ()

    # -- building

    def _party_of(self, row: Hold | Waiter) -> PartyId:
        if self._converts and isinstance(row, Hold) and row.token == self._converts.token:
            row = self._starts[0]
        return row.agent_id or row.key

    def _collect(self) -> None:
        """Finds the waiters that the starting ones may wait for, and the blocking holds of agents that wait."""
        state, todo = self._state, list[Waiter]()
        visited: _Visited = {}

        def add(waiter: Waiter) -> None:
            if waiter.key in self._waiters:
                return
            keys = state.of_agent(agent).waiters if (agent := waiter.agent_id) else {}
            waiters = {key: state.waiters[key] for key in keys} | {waiter.key: waiter}
            self._parties[self._party_of(waiter)] = _Party(waiters)
            self._waiters |= waiters
            todo.extend(waiters.values())

        for start in self._starts:
            add(start)
        while todo:
            waiter = todo.pop()
            for want in waiter.wants:
                for hold in self._holds_on(want) if want not in visited else ():
                    if (agent := hold.agent_id) and (first := next(iter(state.of_agent(agent).waiters), None)):
                        add(state.waiters[first])
                    if party := self._parties.get(self._party_of(hold)):
                        party.holds[hold.token] = hold
                if _visit(visited, want, waiter.horizon):
                    for key in self._ahead(state.locks, want, waiter.horizon, with_slots=True):
                        add(state.waiters[key])

    def _holds_on(self, want: Want) -> Iterator[Hold]:
        """Yields the holds that may block a want. For a tree, it scans the holds of waiting agents, not every lock."""
        state = self._state
        if want.mode in TREE_MODES:
            tokens = self._tokens_of_waiting_agents
        else:
            tokens = [token for lock in state.locks.enclosing(want) for token in lock.holders]
        self._budget.spend(len(tokens))
        for token in tokens:
            hold = state.holds[token]
            if any(conflict(want, held) or (hold.slots and held == want) for held in hold.wants):
                yield hold

    @cached_property
    def _tokens_of_waiting_agents(self) -> list[int]:
        state = self._state
        agents = dict.fromkeys(waiter.agent_id for waiter in (*self._starts, *state.waiters.values()))
        tokens = [token for agent in agents if agent for token in state.of_agent(agent).holds]
        return [*tokens, self._converts.token] if self._converts else tokens

    def _ahead(self, locks: Locks, want: Want, horizon: int, *, with_slots: bool) -> Iterator[Key]:
        """Yields the waiters before the horizon that conflict with a want, and optionally those for the same slots."""
        for lock in locks.awaited(want):
            self._budget.spend(1)
            for key, arrival in lock.queue.items():
                if arrival >= horizon:
                    break
                self._budget.spend(1)
                mode = lock.mode_of(key)
                if mode in CONFLICTS[want.mode] or (with_slots and key in lock.semaphore.requests):
                    yield key

    def _index(self) -> None:
        holds = [hold for party in self._parties.values() for hold in party.holds.values()]
        for hold in sorted(holds, key=lambda hold: hold.token):
            self._locks.add_hold(hold)
        for waiter in sorted(self._waiters.values(), key=lambda waiter: waiter.arrival):
            self._locks.add_waiter(waiter)
        self._parties = dict(sorted(self._parties.items(), key=lambda item: _first_arrival(item[1])))

    # -- removing the parties that could finish

    def _remove_finishers(self) -> None:
        count = None
        while count != len(self._parties):
            count = len(self._parties)
            self._budget.spend(count)
            for id, party in list(self._parties.items()):
                if not any(map(self._is_blocked, party.waiters.values())):
                    self._remove(id)

    def _remove(self, id: PartyId) -> None:
        party = self._parties.pop(id)
        for hold in party.holds.values():
            self._locks.remove_hold(hold)
        for waiter in party.waiters.values():
            self._locks.remove_waiter(waiter)
            del self._waiters[waiter.key]

    def _is_blocked(self, waiter: Waiter) -> bool:
        return blocking.is_blocked(self._locks, waiter.wants, waiter.slots, waiter.horizon, self._own_token(waiter))

    def _own_token(self, waiter: Waiter) -> int:
        """Returns the fencing token of the hold that the waiter would replace, or 0 unless it is the Convert."""
        return self._converts.token if self._converts and waiter.key == self._starts[0].key else 0

    # -- searching

    def _next_pass(self, start: Waiter, *, others: bool) -> tuple[Waiter, Waiter] | None:
        """Returns the first waiter that can pass another, and the earliest waiter that it can pass."""
        for waiter in self._possible_passers(start, others=others):
            party, visited = self._party_of(waiter), _Visited()
            ahead = {row.arrival: row for *_, row in self._search(waiter, {}, queues_only=True) if type(row) is Waiter}
            for _, passed in sorted(ahead.items()):
                if passed.arrival >= waiter.horizon or (self._is_plain(waiter) and self._is_plain(passed)):
                    continue
                # The searches share `visited`, because whatever a failed one reached cannot lead to the party.
                if self._reaches_hold(passed, party, visited):
                    return waiter, passed
        return None

    def _reaches_hold(self, start: Waiter, party: PartyId, visited: _Visited) -> bool:
        return any(type(row) is Hold and self._party_of(row) == party for *_, row in self._search(start, visited))

    def _possible_passers(self, start: Waiter, *, others: bool) -> Iterator[Waiter]:
        """Yields `start` and then the waiters that it waits for, in arrival order, if their parties have holds."""
        if self._has_holds(start):
            yield start
        if others:
            reached = {self._party_of(row) for *_, row in self._search(start, {})}
            waiters = [waiter for id in reached for waiter in self._parties[id].waiters.values()]
            yield from filter(self._has_holds, sorted(waiters, key=lambda waiter: waiter.arrival))

    def _has_holds(self, waiter: Waiter) -> bool:
        """Returns whether a waiter is stuck, and its party has a hold that anybody in the graph may be waiting for."""
        return self.is_stuck(waiter.key) and bool(self._parties[self._party_of(waiter)].holds)

    def _is_plain(self, waiter: Waiter) -> bool:
        return is_plain(waiter.wants) and not self._own_token(waiter)

    def _search(
        self, start: Waiter, visited: _Visited, *, queues_only: bool = False
    ) -> Iterator[tuple[Waiter, str, Hold | Waiter]]:
        """Yields each waiter that `start` waits for, with a lock name and a hold or waiter that blocks it there.

        With `queues_only`, it does not continue from a blocker to the other waiters of the blocker's agent.
        """
        todo, seen, followed = [start], {start.key}, set[PartyId]()
        while todo:
            waiter = todo.pop()
            for want in waiter.wants:
                for blocker in self._blockers(waiter, want, visited):
                    yield waiter, want.name, blocker
                    others: Iterable[Waiter] = ()
                    if queues_only:
                        others = [blocker] if isinstance(blocker, Waiter) else []
                    elif (party := self._party_of(blocker)) not in followed:
                        followed.add(party)
                        others = self._parties[party].waiters.values()
                    for other in others:
                        if other.key not in seen:
                            seen.add(other.key)
                            todo.append(other)

    def _blockers(self, waiter: Waiter, want: Want, visited: _Visited) -> Iterator[Hold | Waiter]:
        """Yields the holds and waiters that block one want of a waiter, unless the search has seen them all."""
        locks, own, slots = self._locks, self._own_token(waiter), slots_of(waiter.slots, want.name)
        lacking = slots if slots and blocking.lacks_slots(locks, slots, waiter.horizon) else None
        if not _visit(visited, (want, own, lacking and lacking.limit), waiter.horizon):
            return
        tokens = [token for lock in locks.occupying(want) for token in lock.holders]
        if lacking:
            lock = locks.names.by_name[want.name]
            bound = max(locks.bound(lacking), blocking.widest_bound(locks, lock, waiter.horizon))
            for token in lock.holders:
                held = slots_of(self._state.holds[token].slots, want.name)
                if held and held.held[0] < bound:
                    tokens.append(token)
        self._budget.spend(len(tokens))
        yield from (self._state.holds[token] for token in tokens if token != own)
        yield from map(self._waiters.__getitem__, self._ahead(locks, want, waiter.horizon, with_slots=bool(lacking)))


def _visit(visited: _Visited, what: object, horizon: int) -> bool:
    """Records that the search has followed a want up to this horizon. Returns False if it had already done so."""
    if visited.get(what, 0) >= horizon:
        return False
    visited[what] = horizon
    return True


def _first_arrival(party: _Party) -> int:
    return min(waiter.arrival for waiter in party.waiters.values())
