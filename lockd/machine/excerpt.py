"""Copies the few holds and waiters that decide whether a request is in a deadlock, so that searches skip the rest.

A cohort of equal requests (index/cohorts.py) is represented by a few of its members. Its last member ahead of a waiter
waits for everything that the earlier ones do, and its first member is the one that a holder would have to pass.

Leaving out rows can only unblock the others, so a deadlock in an excerpt is always a real one. Where there are more
distinct rows than the budget allows, the excerpt therefore takes some of them instead of giving up.

Steps must be counted alike on all replicas, so anything that comes from an unordered index is sorted before it is used.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from lockd.machine.blocking import widest_bound
from lockd.machine.commands import Agent, Key, Mode, Want
from lockd.machine.deadlock import Budget
from lockd.machine.index.cohorts import Cohort
from lockd.machine.index.locks import Lock
from lockd.machine.state import State
from lockd.machine.tables import LATEST, Hold, Waiter
from lockd.machine.wants import CONFLICTS, TREE_MODES, conflict, overlap

SAMPLE = 3
"""An excerpt takes at least this many waiters from each end of a cohort or queue."""

ROW_STEPS = 4
"""Following or copying one lock of a row counts as this many steps."""

BRANCH_STEPS = 64
"""All branches at one point of the search are followed only if the budget has this many steps for each."""


class Excerpt:
    """Collects what some waiters wait for, directly or not. Its methods raise SearchTooLong if the budget runs out."""

    def __init__(self, state: State, budget: Budget, own: Collection[int] = ()) -> None:
        """`own` has the fencing tokens of the requester's holds."""
        self._state, self._index, self._budget, self._own = state, state.index, budget, own
        self.holds: dict[int, Hold] = {}
        """The blocking holds of the requester and of agents that wait. Any other hold will be released."""
        self.reaches_own = False
        """Whether `holds` includes one of the requester's, without which there can be no deadlock."""
        self.is_partial = False
        """Whether rows that might matter were left out for lack of steps."""
        self._waiters: dict[int, Waiter] = {}
        self._cuts: dict[tuple[int, int], Cohort] = {}
        """The cohorts that were reached, by their first member and the number of members that were ahead."""
        self._roots: list[Waiter] = []
        self._agents: set[Agent] = set()
        self._wants: set[Want] = set()

    def follow_request(self, request: Waiter) -> None:
        """Collects what a request waits for, or would wait for if it is not queued yet."""
        if is_queued := request.key in self._state.waiters:
            self._waiters[request.arrival] = request
        self._roots.append(request)
        self._add_agent(request.agent_id, is_followed=is_queued)
        self._follow_roots()
        if self.is_partial and not self.reaches_own:
            self._follow_backwards()

    def follow_semaphore(self, name: str) -> None:
        """Collects the waiters for a semaphore's slots, and what they wait for."""
        if queue := self._state.lock(name).queues.get(Mode.SLOTS):
            self._roots += self._representatives(Want(name, Mode.SLOTS), queue, LATEST)
            self._follow_roots()

    def as_state(self) -> State:
        """Returns a state that has only the collected rows, for the searches to read."""
        self._widen()
        copy = State()
        for _, hold in sorted(self.holds.items()):
            self._budget.spend(ROW_STEPS * len(hold.wants))
            copy.put_hold(hold)
        for _, waiter in sorted(self._waiters.items()):
            self._budget.spend(ROW_STEPS * len(waiter.wants))
            copy.put_waiter(waiter)
        copy.sizes = self._state.sizes
        copy.locks.sizes = self._state.sizes
        return copy

    def _follow_roots(self) -> None:
        """Follows the queues from each root separately, because each may be stuck behind other members of a cohort."""
        reserve = self._budget.steps_left * 2 // 3  # copying and searching the rows takes longer than finding them
        while self._roots:
            if self._budget.steps_left < reserve and (self.reaches_own or not self._own):
                self.is_partial = True
                return
            todo, horizons = [self._roots.pop()], dict[Want, int]()
            while todo:
                waiter = todo.pop()
                self._budget.spend(len(waiter.wants))
                self._add_agent(waiter.agent_id, is_followed=True)
                for want in waiter.wants:
                    if horizons.get(want, 0) < waiter.horizon:
                        self._budget.spend(ROW_STEPS)
                        horizons[want] = waiter.horizon
                        self._add_holds(want)
                        todo += self._ahead(want, waiter.horizon)

    def _follow_backwards(self) -> None:
        """Collects who waits for the requester. A cycle that is lost in a crowd ahead is often plain from this end."""
        state, reserve = self._state, self._budget.steps_left * 3 // 4
        self.is_partial = False
        todo: deque[Hold | Waiter] = deque(self._awaited_holds(self._own))
        seen, is_connected = set[Want](), False
        while todo and self._budget.steps_left > reserve:
            row = todo.popleft()
            self._budget.spend(ROW_STEPS * len(row.wants))
            if isinstance(row, Hold):
                self.holds[row.token] = row
            elif agent := row.agent_id:
                todo += self._awaited_holds(state.of_agent(agent).holds)
                self.is_partial |= len(state.of_agent(agent).waiters) > 1
            for want in row.wants:
                if isinstance(row, Waiter):  # the other members of its cohort may hold other locks
                    queue = state.locks.table(want.mode).by_name[want.name].queues[want.mode]
                    self.is_partial |= len(queue) > len(self._index.cohorts.of(want))
                if want not in seen:
                    seen.add(want)
                    self._budget.spend(len(self._wants) // ROW_STEPS)
                    is_connected |= self._is_wanted(want)
                    todo += self._ahead(want, LATEST)
        self.reaches_own = is_connected
        self.is_partial |= is_connected or bool(todo)  # otherwise this has shown that there is no cycle

    def _awaited_holds(self, tokens: Collection[int]) -> list[Hold]:
        """Returns those of the holds that are not collected yet, and that a waiter or the request may wait for."""
        holds = [self._state.holds[token] for token in islice(tokens, self._budget.steps_left // BRANCH_STEPS)]
        self.is_partial |= len(holds) < len(tokens)
        self._budget.spend(len(holds) * (1 + len(self._wants) // ROW_STEPS))
        return [
            hold
            for hold in holds
            if hold.token not in self.holds
            and any(any(self._state.locks.awaited(want)) or self._is_wanted(want) for want in hold.wants)
        ]

    def _is_wanted(self, want: Want) -> bool:
        """Returns whether a want overlaps one for which the request waits, directly or not."""
        return any(overlap(want, other) for other in self._wants)

    def _add_agent(self, agent: Agent | None, *, is_followed: bool = False) -> None:
        """Makes roots of an agent's waiters. `is_followed` means that one of them is being followed already."""
        if agent is None or agent in self._agents:
            return
        keys = self._state.of_agent(agent).waiters
        if len(keys) > 1:
            self._agents.add(agent)
            self._roots += self._representatives(agent, keys, LATEST)
        elif not is_followed:
            self._agents.add(agent)
            self._roots += self._take(self._state.waiters[key].arrival for key in keys)

    # -- holds

    def _add_holds(self, want: Want) -> None:
        if want in self._wants:
            return
        self._wants.add(want)
        others = []
        for token in sorted(set(self._tokens_near(want))):
            hold = self._state.holds[token]
            if any(conflict(want, held) or (held == want and want.mode is Mode.SLOTS) for held in hold.wants):
                if token in self._own:
                    self.holds[token], self.reaches_own = hold, True
                elif hold.agent_id in self._index.waiting_holders:
                    others.append(hold)
        for hold in others if self._has_budget_for(len(others)) else others[:SAMPLE]:
            self.holds[hold.token] = hold
            self._add_agent(hold.agent_id)

    def _tokens_near(self, want: Want) -> Iterator[int]:
        """Yields the holds that may matter to a want: those on its locks, or those of waiting agents if fewer."""
        state, agents = self._state, self._index.waiting_holders
        locks = list(islice(state.locks.occupying(want), SAMPLE + 1))
        has_all = len(locks) <= SAMPLE
        if want.mode is Mode.SLOTS:
            locks.append(state.lock(want.name))
        count = sum([len(lock.holders) for lock in locks]) if has_all else LATEST
        groups: list[Collection[int]] = [lock.holders for lock in locks]
        if len(agents) < count and self._has_budget_for(len(agents), ROW_STEPS):
            self._budget.spend(len(agents))
            theirs = [state.of_agent(agent).holds for agent in sorted(agents)]
            if len(self._own) + sum(map(len, theirs)) < count:
                groups, has_all = [self._own, *theirs], True
        if not (has_all and self._has_budget_for(sum(map(len, groups)), ROW_STEPS)):
            groups = [list(islice(lock.holders, SAMPLE)) for lock in locks]
            groups.append(list(islice(self._own, self._budget.steps_left // ROW_STEPS)))
        for tokens in groups:
            self._budget.spend(len(tokens))
            yield from tokens

    # -- waiters

    def _ahead(self, want: Want, horizon: int) -> Iterator[Waiter]:
        """Yields representatives of the waiters before the horizon that conflict with a want or share its slots."""
        for lock in self._awaited(want, horizon):
            for mode in sorted(lock.queues, key=lambda mode: mode.value):
                queue = lock.queues[mode]
                if (mode in CONFLICTS[want.mode] or mode is Mode.SLOTS) and next(iter(queue.values())) < horizon:
                    yield from self._representatives(Want(lock.name, mode), queue, horizon)

    def _awaited(self, want: Want, horizon: int) -> list[Lock]:
        locks = self._state.locks
        enclosing = locks.enclosing(want)
        if want.mode not in TREE_MODES or locks.first_conflict_beneath(want) >= horizon:
            return enclosing
        found = list(islice(locks.awaited(want), SAMPLE + self._budget.steps_left // BRANCH_STEPS + 1))
        is_affordable = self._has_budget_for(len(found))
        self._budget.spend(len(found))
        return found if is_affordable else found[: len(enclosing) + SAMPLE]

    def _representatives(self, label: Want | Agent, keys: dict[Key, int], horizon: int) -> list[Waiter]:
        """Takes the last member before the horizon of each cohort of a want or agent, whose waiters are `keys`."""
        cohorts = self._index.cohorts.of(label)
        if not self._has_budget_for(len(cohorts)):
            sample = {keys[key] for key in (*islice(keys, SAMPLE), *islice(reversed(keys), SAMPLE))}
            if isinstance(label, Want) and label.mode is Mode.SLOTS:
                sample.update(self._likely_to_reserve(self._state.lock(label.name), horizon))
            cohorts = [[arrival] for arrival in sample]
        self._budget.spend(len(cohorts))
        last = []
        for cohort in cohorts:
            if count := bisect_left(cohort, horizon):
                self._cuts[cohort[0], count] = cohort
                last.append(cohort[count - 1])
        return self._take(sorted(last))

    def _likely_to_reserve(self, lock: Lock, horizon: int) -> list[int]:
        """Returns enough waiters to reserve all slots from a queue's start, middle and end, and from after a freeze."""
        width = min(widest_bound(self._state.locks, lock, horizon), self._budget.steps_left // (2 * BRANCH_STEPS))
        ahead = bisect_left(lock.arrivals, horizon)
        freeze = self._state.locks.trees.first_conflict_beneath(Want("", Mode.EXCLUSIVE_TREE))
        starts = 0, len(lock.arrivals) // 2, max(0, ahead - width), bisect_left(lock.arrivals, freeze)
        return [arrival for start in starts for arrival in lock.arrivals[start : start + width]]

    def _widen(self) -> None:
        """Adds the members of each cohort that may have to be passed, or whose reserved slots may add up."""
        firsts = sorted({first for first, _ in self._cuts})
        for (first, count), cohort in sorted(self._cuts.items()):
            waiter, width = self._index.by_arrival[first], SAMPLE
            if len(waiter.wants) > 1 or waiter.passes or self._state.trees or waiter.agent_id in self._agents:
                filling = max([self._state.locks.bound(slots) // slots.take + 1 for slots in waiter.slots], default=0)
                if filling > width and self._has_budget_for(min(count, filling), BRANCH_STEPS // 2):
                    width = filling
            members = cohort[: min(SAMPLE, count)] + cohort[max(SAMPLE, count - width) : count]
            if len(members) < count and self._has_budget_for(len(firsts)):
                members += [cohort[bisect_left(cohort, other, hi=count - 1)] for other in firsts]
            self._budget.spend(len(members))
            self._take(members)

    def _take(self, arrivals: Iterable[int]) -> list[Waiter]:
        """Adds waiters to the excerpt and returns them, except those that a lower size is about to refuse."""
        bound = self._state.locks.bound
        waiters = map(self._index.by_arrival.__getitem__, arrivals)
        taken = [waiter for waiter in waiters if all(slots.take <= bound(slots) for slots in waiter.slots)]
        self._waiters.update({waiter.arrival: waiter for waiter in taken})
        return taken

    def _has_budget_for(self, count: int, steps_each: int = BRANCH_STEPS) -> bool:
        """Returns whether the budget allows for this many branches. If not, the excerpt becomes partial."""
        is_affordable = count <= SAMPLE or count * steps_each <= self._budget.steps_left
        self.is_partial |= not is_affordable
        return is_affordable
