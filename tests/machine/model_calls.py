"""Adds to the naive model what passes between the cluster and the node of a call: offers and withdrawals."""

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_leases import ModelLeases
from tests.machine.model_rules import OFFER, ends_with_call


class ModelCalls(ModelLeases):
    @property
    def is_v12(self) -> bool:
        return self.scalars.version >= 12

    def offer(self, waiter: t.Waiter) -> None:
        if self.is_v12 and 0 < waiter.until_ms < self.now + 2_000:
            self.waiters[self.waiters.index(waiter)] = replace(waiter, until_ms=self.now + 2_000)
        self.offered.add(waiter.arrival)
        self.answer(waiter.call, OFFER, waiter.key)

    def Withdraw(self, ask: c.Withdraw) -> None:
        unless_served = ask.unless_served and self.is_v12
        for waiter in list(self.waiters):
            is_spared = unless_served and waiter.arrival in self.offered
            if waiter.key == ask.key and waiter.call == ask.ended and ends_with_call(waiter) and not is_spared:
                self.leave(waiter, o.Withdrawn, "withdrawn")
        record = self.records.get(ask.key)
        if record and record.outcome == "Granted" and record.token in self.holds and not unless_served:
            self.withdraw_grant(ask, record, self.holds[record.token])
        self.answer(ask.call, o.Passed())

    def withdraw_grant(self, ask: c.Withdraw, record: t.Record, hold: t.Hold) -> None:
        if hold.session and not (self.is_v12 and record.asked == c.GENERATED_DIGEST and hold.count == 1):
            return
        if hold.call != ask.ended:
            return
        self.note(ask.key, "Withdrawn")
        self.free(hold, o.EventKind.RELEASED, "withdrawn", is_idle=True, is_unused=True)
