"""Provides the operations that commands share while one log entry is applied: grants, releases, answers and events.

An operation that may unblock a waiter marks the lock as dirty. grant_waiters() then grants what it can, in arrival
order.
"""

from msgspec.structs import replace

from lockd.machine.commands import Acquire, CallId, Key, Mode, Release, Want
from lockd.machine.constants import HOLDERS_REPORTED_MAX, NAMES_PER_ENTRY, RECORD_KEEP_MS, TOKEN_MAX, WAITERS_PER_ENTRY
from lockd.machine.outcomes import (
    Answer,
    Applied,
    Conflict,
    Ended,
    Event,
    EventKind,
    Granted,
    Holder,
    Outcome,
    TimedOut,
)
from lockd.machine.state import State
from lockd.machine.tables import Delay, Hold, Lease, Mark, Record, Waiter


class Transaction:
    """Applies the changes of one log entry to the state, and collects the answers and events that they produce."""

    def __init__(self, state: State) -> None:
        """Starts the transaction. The entry must already have advanced the state's clock."""
        self.state, self.now = state, state.scalars.clock_ms
        self.record_expiry_ms = self.now + RECORD_KEEP_MS
        """The expiry time of the request records and marks that this entry writes."""
        self.last_mark: Mark | None = None
        """The mark that this entry wrote most recently, if any."""
        self.names_left, self.waiters_left = NAMES_PER_ENTRY, WAITERS_PER_ENTRY
        """The remaining budget of this entry: how many more held names, and waiters, it may expire."""
        self.answers: list[Answer] = []
        self._events: list[Event] = []
        self._ended: list[Ended] = []
        self.dirty: dict[str, None] = {}
        """The names of the locks whose waiters may have been unblocked since the last grant_waiters()."""
        scalars = state.scalars
        self._revision, self._last_token, self.last_lease = scalars.revision, scalars.last_token, scalars.last_lease
        """These counters are written back to the state by finish()."""

    def finish(self) -> Applied:
        """Writes the counters back to the state and returns the entry's results. Call it once, at the end."""
        if self._events or self.last_lease != self.state.scalars.last_lease:
            self.state.set_scalars(revision=self._revision, last_token=self._last_token, last_lease=self.last_lease)
        return Applied(tuple(self.answers), tuple(self._events), tuple(self._ended))

    # -- answers, events, records

    def answer(self, call: CallId, outcome: Outcome, key: Key | None = None) -> None:
        self.answers.append(Answer(call, outcome, key))

    def emit(self, kind: EventKind, row: Hold | Waiter, token: int, reason: str, since_ms: int) -> Event:
        """Appends an event about a hold or waiter, and returns it. `token` is 0 for a waiter."""
        revision = self._revision = self._revision + 1
        event = Event(revision, kind, row.wants, self.now, token, row.owner, row.session, reason, "", "", "", since_ms)
        self._events.append(event)
        return event

    def expire_record(self, record: Record) -> None:
        """Stores a request record that expires after RECORD_KEEP_MS, because no waiter or hold keeps it alive."""
        self.state.put_record(replace(record, until_ms=self.record_expiry_ms))

    # -- holds

    def grant(self, row: Acquire | Waiter, key: Key, since_ms: int, *, by_name: bool = False) -> Hold:
        """Creates a hold for a request that arrived at `since_ms`. Only the request's own call may
        deliver the grant.
        """
        state = self.state
        token = self._last_token = self._last_token + 1
        assert token <= TOKEN_MAX, "fencing tokens are exhausted"
        lease = row.session
        if not lease and row.ttl_ms:
            lease = self.last_lease = self.last_lease + 1
            state.put_lease(Lease(id=lease, deadline_ms=self.now + row.ttl_ms, ttl_ms=row.ttl_ms))
        hold = Hold(
            token,
            key,
            row.wants,
            lease,
            row.session,
            row.agent,
            row.owner,
            row.reason,
            row.metadata,
            self.now,
            row.lock_delay_ms,
            row.call,
            1,
            by_name,
        )
        state.put_hold(hold)
        self.emit(EventKind.GRANTED, hold, token, hold.reason, since_ms)
        return hold

    def end_hold(self, hold: Hold, kind: EventKind, *, reason: str = "", by: Release | None = None) -> None:
        """Ends a hold and its own lease, and starts the expiry of its request records.

        If the hold expired or was broken, its lock delay begins.
        """
        state = self.state
        with_session = hold.session > 0 and state.leases[hold.session].ending
        state.drop_hold(hold)
        if hold.lease and not hold.session:
            state.drop_lease(state.leases[hold.lease])
        for record in state.records_of_hold(hold):
            self.expire_record(record)
        if hold.lock_delay_ms and kind in (EventKind.EXPIRED, EventKind.BROKEN):
            until_ms = self.now + hold.lock_delay_ms
            for name, mode in hold.wants:
                if until_ms > state.lock(name).delays.get(mode, 0):
                    state.put_delay(Delay(name, mode, until_ms))
        if state.waiters:
            for name, _ in hold.wants:
                if state.lock(name).queue:
                    self.dirty[name] = None
        event = self.emit(kind, hold, hold.token, reason, hold.acquired_ms)
        if by:
            identity = by.request.key.caller
            event = self._events[-1] = replace(event, by=by.owner, by_identity=identity, by_credential=by.credential)
        self._ended.append(Ended(hold, event, with_session))

    def end_delay(self, delay: Delay) -> None:
        self.state.drop_delay(delay)
        self.dirty[delay.name] = None
        self._revision += 1
        self._events.append(Event(self._revision, EventKind.DELAY_ENDED, (Want(delay.name, delay.mode),), self.now))

    # -- waiters

    def end_wait(self, waiter: Waiter, outcome: Outcome, reason: str) -> None:
        """Removes a waiter without granting it, records the outcome, and sends that to the waiting call."""
        self._dequeue(waiter, type(outcome).__name__, reason)
        self.answer(waiter.call, outcome, waiter.key)

    def time_out(self, waiter: Waiter) -> None:
        """Removes a waiter whose wait has timed out, and tells its call which other requests block the locks."""
        names = self._dequeue(waiter, TimedOut.__name__, "timed out")
        self.answer(waiter.call, TimedOut(self.conflict(names)), waiter.key)

    def _dequeue(self, waiter: Waiter, outcome: str, reason: str) -> tuple[str, ...]:
        state = self.state
        state.drop_waiter(waiter)
        names = tuple(name for name, _ in waiter.wants)
        self.expire_record(replace(state.records[waiter.key], outcome=outcome, names=names))
        self.dirty.update(dict.fromkeys(names))
        event = self.emit(EventKind.LEFT, waiter, 0, reason, waiter.since_ms)
        self._ended.append(Ended(waiter, event, with_session=False))
        return names

    # -- the queues

    def grant_waiters(self) -> None:
        """Grants, in arrival order, every waiter on a dirty lock that is no longer blocked.

        One pass is enough: a grant turns queue positions into holds of the same modes, which unblocks nobody.
        """
        if not self.dirty:
            return
        dirty, self.dirty = self.dirty, {}
        candidates = {arrival: key for name in dirty for key, arrival in self._heads(name)}
        for arrival in sorted(candidates):
            waiter = self.state.waiters[candidates[arrival]]
            if self._is_alive(waiter) and all(self._is_first(want, waiter) for want in waiter.wants):
                self._grant_waiter(waiter)

    def _heads(self, name: str) -> list[tuple[Key, int]]:
        """Returns the waiters at the head of a lock's queue that its holds and delays do not block.

        They are either one exclusive waiter, or all the shared waiters before the first exclusive one.
        """
        lock = self.state.lock(name)
        heads: list[tuple[Key, int]] = []
        if lock.is_exclusive:
            return heads
        for key, arrival in lock.queue.items():
            if key in lock.exclusives:
                if not heads and lock.admits(Mode.EXCLUSIVE):
                    heads.append((key, arrival))
                break
            heads.append((key, arrival))
        return heads

    def _is_first(self, want: Want, waiter: Waiter) -> bool:
        """Returns whether no hold, lock delay or earlier waiter blocks this waiter on one of its locks."""
        lock = self.state.lock(want.name)
        before = lock.queue if want.mode is Mode.EXCLUSIVE else lock.exclusives
        first = next(iter(before.values()), waiter.arrival)
        return first >= waiter.arrival and lock.admits(want.mode)

    def _is_alive(self, waiter: Waiter) -> bool:
        return not waiter.session or not self.state.leases[waiter.session].ending

    def _grant_waiter(self, waiter: Waiter) -> None:
        state = self.state
        state.drop_waiter(waiter)
        hold = self.grant(waiter, waiter.key, waiter.since_ms)
        state.put_record(replace(state.records[waiter.key], outcome="Granted", token=hold.token))
        granted = Granted(hold.token, state.remaining_ms(hold.lease), self.now - waiter.parked_ms)
        self.answer(waiter.call, granted, waiter.key)

    # -- conflicts

    def conflict(self, names: tuple[str, ...]) -> Conflict:
        """Describes what blocks these locks: up to HOLDERS_REPORTED_MAX holders, the number of waiters, and the
        end of the longest lock delay.
        """
        found: list[Holder] = []
        waiters = delayed_until_ms = 0
        for name in names:
            lock = self.state.lock(name)
            waiters += len(lock.queue)
            delayed_until_ms = max(delayed_until_ms, lock.delayed_until_ms)
            found += holders(self.state, name, HOLDERS_REPORTED_MAX - len(found))
        return Conflict(tuple(found), waiters, delayed_until_ms)


def holders(state: State, name: str, limit: int) -> list[Holder]:
    """Returns up to `limit` holders of a lock, in the order in which they were granted."""
    found: list[Holder] = []
    for token, mode in state.lock(name).holders.items():
        if len(found) >= limit:
            break
        found.append(holder(state, state.holds[token], name, mode))
    return found


def holder(state: State, hold: Hold, name: str, mode: Mode) -> Holder:
    lease = state.leases.get(hold.lease)
    return Holder(
        name=name,
        mode=mode,
        token=hold.token,
        owner=hold.owner,
        session=hold.session,
        agent=hold.agent,
        acquired_ms=hold.acquired_ms,
        ttl_ms=lease.ttl_ms if lease else 0,
        lease_remaining_ms=state.remaining_ms(hold.lease),
        reason=hold.reason,
        metadata=hold.metadata,
        count=hold.count,
        names=len(hold.wants),
        identity=hold.key.caller,
    )
