"""Adds to the naive model the searches for overdue leases, and for their holds and waiters that block others."""

from functools import partial
from itertools import takewhile

from lockd.machine import commands as c
from lockd.machine import tables as t
from tests.machine.model_rules import SLOTS, TREES, S, clash, is_within, kind
from tests.machine.model_stops import ModelStops


class ModelLeases(ModelStops):
    def due_leases(self) -> list[int]:
        late = [lease for lease in self.leases.values() if self.now > lease.deadline_ms and not lease.ending]
        return [lease.id for lease in sorted(late, key=lambda lease: (lease.deadline_ms, lease.id))]

    def on_lease(self, id: int) -> list[t.Hold]:
        return [hold for hold in self.holds.values() if hold.lease == id]

    def queue_for(self, want: c.Want) -> list[t.Waiter]:
        return [waiter for waiter in self.waiters if want in waiter.wants]

    def lapsed_waiters(self, wants: list[c.Want]) -> list[t.Waiter]:
        """Returns the lapsed waiters for these wants that have no live one ahead, or that have reserved slots."""

        def is_in_the_way(waiter: t.Waiter, want: c.Want) -> bool:
            ahead = [other for other in self.queue_for(want) if other.arrival < waiter.arrival]
            reserved = partial(self.world().reserved, want.name)
            is_reserving = want.mode is SLOTS and reserved(ahead) != reserved([*ahead, waiter])
            return is_reserving or all(self.has_lapsed(other.session) for other in ahead)

        lapsed = [waiter for waiter in self.waiters if self.has_lapsed(waiter.session)]
        return [each for each in lapsed if any(is_in_the_way(each, want) for want in wants if want in each.wants)]

    def lapsed_blockers(self, want: c.Want, own: t.Hold | None) -> list[t.Hold]:
        """Returns the conflicting holds before the first that is alive, or else the lapsed holds of a semaphore."""

        def order(other: c.Want) -> tuple[bool, bool, bool, str]:
            if is_within(want, other):
                return False, other.mode not in TREES, False, other.name
            return True, other.mode in TREES, kind(other) is S, other.name

        holds = [hold for hold in self.holds.values() if hold != own]
        taken = {held for hold in self.holds.values() for held in hold.wants}
        taken |= {c.Want(delay.name, delay.mode) for delay in self.delays.values()}
        locks = sorted((other for other in taken if clash(want, [other])), key=order)[: self.limits.searched]
        blockers = list({hold.token: hold for lock in locks for hold in holds if lock in hold.wants}.values())
        found = list(takewhile(lambda hold: self.has_lapsed(hold.lease), blockers))
        if found == blockers and want.mode is SLOTS:
            found += [hold for hold in holds if want in hold.wants and self.has_lapsed(hold.lease)]
        return found
