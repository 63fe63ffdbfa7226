"""Adds to the naive model the search for overdue leases, and the removal of their holds and waiters."""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import takewhile

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_rules import SLOTS, TREES, S, X, clash, is_within, kind
from tests.machine.model_stops import ModelStops


class ModelLeases(ModelStops):
    # The model itself provides these.
    names_left: int
    waiters_left: int
    free: Callable[..., None]
    leave: Callable[..., None]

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

    def sweep(self) -> None:
        """Takes up the awaited locks in turn, and ends the lapsed waiters and holds that are in their waiters' way."""
        names = sorted({want.name for waiter in self.waiters for want in waiter.wants})
        names = [name for name in names if name >= self.scalars.sweep_from]
        for _ in range(self.limits.swept):
            if names and self.names_left and self.waiters_left:
                name = names.pop(0)
                for modes in (X, S, SLOTS), TREES:
                    wants = [c.Want(name, mode) for mode in modes]
                    self.remove_lapsed_waiters(wants)
                    self.end_blocking_holds([want for want in wants if self.queue_for(want)])
        self.set(sweep_from=names[0] if names else "")

    def remove_lapsed_waiters(self, wants: list[c.Want]) -> None:
        for waiter in self.lapsed_waiters(wants)[: self.waiters_left]:
            self.waiters_left -= 1
            self.leases[waiter.session] = replace(self.leases[waiter.session], ending=True)
            self.leave(waiter, o.SessionEnded, "session ended")

    def end_blocking_holds(self, wants: Iterable[c.Want], own: t.Hold | None = None) -> None:
        for want in wants if self.is_v9 else ():
            for hold in self.lapsed_blockers(want, own):
                self.end_lapsed(hold)
                self.names_left = max(0, self.names_left - len(hold.wants))
                if not self.names_left:
                    break

    def end_lapsed(self, hold: t.Hold) -> None:
        lease = self.leases[hold.lease] = replace(self.leases[hold.lease], ending=True)
        self.free(hold, o.EventKind.RELEASED if lease.closed or hold.is_finished else o.EventKind.EXPIRED)
