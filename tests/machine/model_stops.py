"""Adds to the naive model the rules for holders that are told to stop."""

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_declarations import ModelDeclarations

STOP_WAIT_MS = 10_000


class ModelStops(ModelDeclarations):
    @property
    def is_v10(self) -> bool:
        return self.scalars.version >= 10

    def has_finished(self, hold: t.Hold) -> bool:
        return self.is_v10 and hold.is_finished

    def can_stop(self, hold: t.Hold) -> bool:
        if self.has_finished(hold):
            return False
        return self.scalars.version >= 9 and hold.in_use and (hold.lease > 0 or hold.key.client != b"")

    def stop(self, ask: c.Release, hold: t.Hold) -> o.Outcome:
        lease = self.leases.get(hold.lease)
        stop = hold.stop or t.Stop(
            reason=ask.reason,
            by=ask.owner,
            by_identity=ask.request.key.caller,
            by_credential=ask.credential,
            since_ms=self.now,
            lease_until_ms=lease.deadline_ms if lease else 0,
        )
        deadlines = [stop.until_ms] if stop.until_ms else []
        if ask.stop_ms > 0:
            deadlines.append(self.now + ask.stop_ms)
        elif lease:
            deadlines.append(max(stop.lease_until_ms, self.now + STOP_WAIT_MS))
        stop = replace(stop, until_ms=min(deadlines, default=0))
        if lease and not lease.is_session and stop != hold.stop and not self.has_lapsed(lease.id):
            self.leases[lease.id] = replace(lease, deadline_ms=max(lease.deadline_ms, stop.until_ms))
        if stop != hold.stop:
            self.holds[hold.token] = replace(hold, stop=stop)
            self.notify(self.holds[hold.token], has_ended=False)
        self.note(ask.request.key, "Stopping", token=hold.token)
        return o.Stopping(hold.token, is_new=True)

    def notify(self, hold: t.Hold, *, has_ended: bool, by: c.Release | None = None) -> None:
        if self.scalars.version < 9:
            return
        who = ("", "", "")
        if by:
            who = (by.reason, by.owner, by.request.key.caller)
        elif hold.stop:
            who = (hold.stop.reason, hold.stop.by, hold.stop.by_identity)
        self.notices.append(o.Notice(hold, has_ended, *who))
        if session := self.leases.get(hold.session):
            taken = tuple(dict.fromkeys([*session.taken, hold.token]))
            self.leases[session.id] = replace(session, taken=taken[-self.limits.taken :])

    def overdue_stops(self) -> list[t.Hold]:
        deadlines = sorted((hold.stop.until_ms, token) for token, hold in self.holds.items() if hold.stop)
        return [self.holds[token] for until_ms, token in deadlines if 0 < until_ms < self.now]

    def end_stop(self, token: int, stop: t.Stop, *, is_confirmed: bool) -> None:
        for key, record in list(self.records.items()):
            if record.outcome == "Stopping" and record.token == token:
                self.note(key, "Confirmed" if is_confirmed else "Unconfirmed", count=stop.lease_until_ms)
