"""States naively what blocks a request, who passes whom, and what counts as a deadlock.

It shares no code with the state machine. Slots are sets of numbers, and every question is answered by scanning lists.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t

X, S, SLOTS = c.Mode.EXCLUSIVE, c.Mode.SHARED, c.Mode.SLOTS
TREES = {c.Mode.EXCLUSIVE_TREE: X, c.Mode.SHARED_TREE: S}
Row = t.Hold | t.Waiter
Knot = dict[c.Key, list[tuple[str, Row]]]
"""A knot lists, for each waiter that is stuck, the lock names and the holds or waiters that block it."""

OFFER = o.Queued(0, is_offered=True)
"""This is the answer to a waiter without a request ID whose turn has come."""


def kind(want: c.Want) -> c.Mode:
    """Returns the want's mode, with a tree counting as exclusive or shared."""
    return TREES.get(want.mode, want.mode)


def is_within(want: c.Want, outer: c.Want) -> bool:
    if outer.mode in TREES:
        return want.name.startswith(outer.name)
    return want.name == outer.name and want.mode not in TREES


def overlap(one: c.Want, other: c.Want) -> bool:
    return is_within(one, other) or is_within(other, one)


def clash(want: c.Want, others: Iterable[c.Want]) -> bool:
    return any(overlap(want, other) and (kind(want) is X or kind(want) is not kind(other)) for other in others)


def slots_entry(row: Row | c.Acquire | c.Convert, name: str) -> c.Slots | None:
    return next((slots for slots in row.slots if slots.name == name), None)


def numbers(hold: t.Hold, name: str) -> tuple[int, ...]:
    slots = slots_entry(hold, name)
    return slots.held if slots else ()


def covers(hold: t.Hold, want: c.Want, request: c.Acquire | c.Convert) -> bool:
    if slots := slots_entry(request, want.name):
        return len(numbers(hold, want.name)) >= slots.take
    return any(is_within(want, held) and kind(held) in (X, kind(want)) for held in hold.wants)


def is_plain(waiter: t.Waiter) -> bool:
    return all(want.mode in (X, S) for want in waiter.wants)


def ends_with_call(waiter: t.Waiter) -> bool:
    return waiter.must_claim or not waiter.session


@dataclass
class World:
    """Contains the rows that the rules look at. During a Convert, the last waiter is the request for the hold `own`."""

    holds: list[t.Hold]
    waiters: list[t.Waiter]
    delays: list[t.Delay]
    sizes: dict[str, t.Size]
    own: t.Hold | None = None
    converting: c.Key | None = None

    # -- what blocks a request

    def bound(self, slots: c.Slots) -> int:
        size = self.sizes[slots.name].size if slots.name in self.sizes else 0
        return min([number for number in (slots.limit, size) if number], default=0)

    def ahead(self, waiter: t.Waiter) -> list[t.Waiter]:
        return [other for other in self.waiters if other.arrival < (waiter.passes or waiter.arrival)]

    def taken(self, name: str) -> set[int]:
        delayed = {number for delay in self.delays if delay.name == name for number in delay.slots}
        return delayed | {number for hold in self.holds for number in numbers(hold, name)}

    def reserved(self, name: str, waiters: list[t.Waiter]) -> set[int]:
        busy = self.taken(name)
        for slots in filter(None, [slots_entry(waiter, name) for waiter in waiters]):
            busy.update([number for number in range(self.bound(slots)) if number not in busy][-slots.take :])
        return busy - self.taken(name)

    def offered(self, waiter: t.Waiter, slots: c.Slots) -> tuple[int, ...]:
        """Returns the lowest slots that the waiter could take, at most as many as it wants."""
        busy = self.taken(slots.name) | self.reserved(slots.name, self.ahead(waiter))
        return tuple(number for number in range(self.bound(slots)) if number not in busy)[: slots.take]

    def lacks(self, waiter: t.Waiter) -> list[c.Slots]:
        return [slots for slots in waiter.slots if len(self.offered(waiter, slots)) < slots.take]

    def blockers(self, waiter: t.Waiter) -> list[tuple[str, Row]]:
        holds = [hold for hold in self.holds if not (waiter.key == self.converting and hold == self.own)]
        ahead = self.ahead(waiter)
        rows: list[Row] = [*holds, *ahead]
        found = [(want.name, row) for want in waiter.wants for row in rows if clash(want, row.wants)]
        for slots in self.lacks(waiter):
            name = slots.name
            widest = max(map(self.bound, [slots, *filter(None, [slots_entry(other, name) for other in ahead])]))
            found += [(name, hold) for hold in holds if any(number < widest for number in numbers(hold, name))]
            found += [(name, other) for other in ahead if slots_entry(other, name)]
        return found

    def is_blocked(self, waiter: t.Waiter) -> bool:
        delayed = [c.Want(delay.name, delay.mode) for delay in self.delays]
        return bool(self.blockers(waiter) or self.lacks(waiter)) or any(clash(want, delayed) for want in waiter.wants)

    def is_wanted(self, hold: t.Hold) -> bool:
        return any(row == hold for waiter in self.waiters for _, row in self.blockers(waiter))

    # -- deadlocks

    def is_tied(self, row: Row, waiter: t.Waiter) -> bool:
        """Returns whether a hold, or the hold that a waiter will become, lasts for as long as `waiter` waits."""
        if isinstance(row, t.Waiter) and row.key == waiter.key:
            return True
        return (bool(row.agent) and row.agent_id == waiter.agent_id) or (
            row == self.own and waiter.key == self.converting
        )

    def holds_of(self, waiter: t.Waiter) -> list[t.Hold]:
        return [hold for hold in self.holds if self.is_tied(hold, waiter)]

    def knot(self, *, agents_only: bool = False) -> Knot:
        """Returns the waiters that still wait when everybody who can finish has finished."""
        staying = [waiter for waiter in self.waiters if all(each.take <= self.bound(each) for each in waiter.slots)]
        staying += [waiter for waiter in self.waiters if waiter.key == self.converting and waiter not in staying]
        left = [waiter for waiter in staying if waiter.agent or not agents_only]
        while True:
            holds = [hold for hold in self.holds if any(self.is_tied(hold, waiter) for waiter in left)]
            waiters = [other for other in staying if any(self.is_tied(other, waiter) for waiter in left)]
            rest = World(holds, waiters, [], self.sizes, self.own, self.converting)
            if all(map(rest.is_blocked, left)):
                return {waiter.key: rest.blockers(waiter) for waiter in left}
            left = list(filter(rest.is_blocked, left))

    def reached(self, start: t.Waiter, knot: Knot, *, queues_only: bool = False) -> list[Row]:
        """Returns all the holds and waiters that a waiter waits for, directly or not."""
        found: list[Row] = []
        followed = [start]
        for waiter in followed:
            for _, row in knot.get(waiter.key, ()):
                found.append(row)
                others = [
                    other for other in self.waiters if (other == row if queues_only else self.is_tied(row, other))
                ]
                followed += [other for other in others if other not in followed]
        return found

    def waits_for_hold(self, start: t.Waiter, knot: Knot, holder: t.Waiter) -> bool:
        return any(isinstance(row, t.Hold) and self.is_tied(row, holder) for row in self.reached(start, knot))

    def waiter(self, key: c.Key) -> t.Waiter:
        return next(waiter for waiter in self.waiters if waiter.key == key)

    def let_pass(self, waiter: t.Waiter, passed: t.Waiter) -> None:
        self.waiters[self.waiters.index(waiter)] = replace(waiter, passes=passed.arrival)

    def pass_blocked_tree(self, request: t.Waiter) -> None:
        """Lets a new request pass the first tree above it that waits directly for a hold of its agent."""
        held = [want for hold in self.holds_of(request) for want in hold.wants]
        for other in self.ahead(request):
            for tree in [want for want in other.wants if want.mode in TREES]:
                if clash(tree, held) and clash(tree, [want for want in request.wants if is_within(want, tree)]):
                    self.let_pass(request, other)
                    return

    def untangle(self, key: c.Key, *, others: bool) -> None:
        """Lets holders pass, one at a time, while this waiter is in a deadlock that passing can undo."""
        while found := self.next_pass(self.waiter(key), others=others):
            self.let_pass(*found)

    def next_pass(self, start: t.Waiter, *, others: bool) -> tuple[t.Waiter, t.Waiter] | None:
        knot = self.knot()
        rows = self.reached(start, knot) if others else []
        for waiter in [start, *[each for each in self.waiters if any(self.is_tied(row, each) for row in rows)]]:
            behind = self.reached(waiter, knot, queues_only=True)
            for passed in self.ahead(waiter):
                are_plain = is_plain(waiter) and is_plain(passed) and waiter.key != self.converting
                if not are_plain and passed in behind and self.waits_for_hold(passed, knot, waiter):
                    return waiter, passed
        return None
