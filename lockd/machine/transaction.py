"""Provides the operations that commands share while one log entry is applied: grants, releases, answers and events.

An operation that may unblock a waiter marks the lock as dirty. grant_waiters() then grants what it can, in arrival
order, until the entry has used up its steps. before_v7.py overrides this for old entries.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from itertools import chain, islice
from typing import Any

from msgspec.structs import replace

from lockd.machine import attempts, blocking, gates, jobs
from lockd.machine.commands import Acquire, CallId, CancelRun, ForgetRun, Key, Mode, Release, SetPause, Slots, Want
from lockd.machine.constants import (
    CLAIM_WITHIN_MS,
    FULL_SEARCH_STEPS,
    HOLDERS_REPORTED_MAX,
    NAMES_PER_ENTRY,
    RECORD_KEEP_MS,
    REMOVALS_PER_ENTRY,
    SLOTS_PER_STEP,
    STEPS_PER_ENTRY,
    TAKEN_TOKENS_MAX,
    TOKEN_MAX,
    URGENT_SEARCH_STEPS,
)
from lockd.machine.deadlock import Budget
from lockd.machine.index.locks import NO_LOCK, Lock
from lockd.machine.outcomes import (
    Answer,
    Applied,
    Confirmed,
    Conflict,
    Ended,
    Event,
    EventKind,
    Granted,
    Holder,
    Notice,
    Outcome,
    Queued,
    Refused,
    TimedOut,
    Unconfirmed,
    recorded_numbers,
)
from lockd.machine.state import State
from lockd.machine.tables import LATEST, Asked, Delay, Gate, GateKind, Hold, Lease, Mark, Record, Waiter
from lockd.machine.versions import BUSY_LOCKS, FINISHED_HOLDS, STOPS
from lockd.machine.wants import TREE_MODES, slots_of


class Transaction:
    """Applies the changes of one log entry to the state, and collects the answers and events that they produce."""

    def __init__(self, state: State, unix_ms: int = 0) -> None:
        """Starts the transaction. The entry must already have advanced the state's clock."""
        self.state, self.now = state, state.scalars.clock_ms
        self.unix_ms = unix_ms
        """The leader's wall-clock time, which run records store for display."""
        self.record_expiry_ms = self.now + RECORD_KEEP_MS
        """The expiry time of the request records and marks that this entry writes."""
        self.last_mark: Mark | None = None
        """The mark that this entry wrote most recently, if any."""
        self.steps_left = STEPS_PER_ENTRY
        """The steps that remain for examining waiters. If there are none at the end, the next entry continues."""
        self.names_left = NAMES_PER_ENTRY
        self.waiters_left = REMOVALS_PER_ENTRY
        """The remaining budget of this entry: how many more held names, and waiters, it may expire."""
        self._full_search_steps = 0
        self.answers: list[Answer] = []
        self._events: list[Event] = []
        self._ended: list[Ended] = []
        self._dequeued: list[Waiter] = []
        self.refused: list[Refused] = []
        self._notices: list[Notice] = []
        self.dirty: dict[Want, None] = {}
        """The wants that have stopped blocking since grant_waiters() last ran. It rechecks overlapping waiters."""
        scalars = state.scalars
        self._revision, self._last_token, self.last_lease = scalars.revision, scalars.last_token, scalars.last_lease
        """The counters that finish() writes back to the state."""

    @cached_property
    def search_budget(self) -> Budget:
        """The steps that this entry's deadlock searches share."""
        return Budget()

    def is_behind(self) -> bool:
        """Returns whether earlier entries have left unfinished work, which may unblock a waiter."""
        return self.state.has_unfinished_work()

    def ending_leases(self, limit: int) -> list[Lease]:
        """Returns the first `limit` leases that have begun to end."""
        return [self.state.leases[id] for id in sorted(self.state.ending_leases)[:limit]]

    def may_search_all(self, *, can_be_repeated: bool = True) -> bool:
        """Returns whether this entry can afford another deadlock search of the whole state."""
        return self._full_search_steps < (FULL_SEARCH_STEPS if can_be_repeated else URGENT_SEARCH_STEPS)

    @contextmanager
    def searching_all(self) -> Iterator[Budget]:
        """Provides the budget for one search of the whole state, which may also scan all waiters once."""
        budget = Budget()
        yield budget
        self._full_search_steps += budget.spent + len(self.state.waiters)

    def finish(self) -> Applied:
        """Writes the counters back to the state and returns the entry's results. Call it once, at the end."""
        scalars = self.state.scalars
        if self._events or self.last_lease != scalars.last_lease or self._last_token != scalars.last_token:
            self.state.set_scalars(revision=self._revision, last_token=self._last_token, last_lease=self.last_lease)
        if self.state.scalars.has_backlog != (self.steps_left <= 0):
            self.state.set_scalars(has_backlog=self.steps_left <= 0)
        return Applied(
            tuple(self.answers),
            tuple(self._events),
            tuple(self._ended),
            tuple(self._dequeued),
            tuple(self.refused),
            tuple(self._notices),
        )

    # -- answers, events, records

    def answer(self, call: CallId, outcome: Outcome, key: Key | None = None) -> None:
        self.answers.append(Answer(call, outcome, key))

    def emit(self, kind: EventKind, row: Hold | Waiter, token: int, reason: str, since_ms: int) -> Event:
        """Appends an event about a hold or waiter, and returns it. `token` is 0 for a waiter."""
        revision = self._revision = self._revision + 1
        event = Event(
            revision, kind, row.wants, self.now, token, row.owner, row.session, reason, "", "", "", since_ms, row.slots
        )
        self._events.append(event)
        return event

    def _amend_event(self, **fields: Any) -> Event:
        """Sets further fields of the last event, and returns it."""
        event = self._events[-1] = replace(self._events[-1], **fields)
        return event

    def emit_intervention(
        self, kind: EventKind, name: str, command: CancelRun | SetPause | ForgetRun, **fields: Any
    ) -> None:
        """Appends the event of a cancellation or a pause, or of undoing one, with any further fields."""
        self._revision += 1
        self._events.append(Event(self._revision, kind, (Want(name, Mode.EXCLUSIVE),), self.now, **fields))
        self._amend_event(by=command.owner, by_identity=command.request.key.caller, by_credential=command.credential)

    def expire_record(self, record: Record) -> None:
        """Stores a request record that expires after RECORD_KEEP_MS, because no waiter or hold keeps it alive."""
        self.state.put_record(replace(record, until_ms=self.record_expiry_ms))

    # -- holds

    def new_lease(self, ttl_ms: int) -> int:
        """Creates the lease of a single hold, and returns its ID."""
        id = self.last_lease = self.last_lease + 1
        self.state.put_lease(Lease(id=id, deadline_ms=self.now + ttl_ms, ttl_ms=ttl_ms))
        return id

    def grant(
        self, row: Acquire | Waiter, key: Key, since_ms: int, horizon: int = LATEST, *, by_name: bool = False
    ) -> Hold:
        """Creates a hold for a request that arrived at `since_ms`. Only the request's own call may deliver it."""
        state = self.state
        token = self._last_token = self._last_token + 1
        assert token <= TOKEN_MAX, "fencing tokens are exhausted"
        lease = row.session
        if not lease and row.ttl_ms:
            lease = self.new_lease(row.ttl_ms)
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
            row.slots and blocking.choose_slots(state.locks, row.slots, horizon),
            in_use=row.in_use,
            global_agent=row.global_agent,
        )
        if row.once:
            hold = attempts.begin(state, replace(hold, once=row.once), row.schedule, since_ms, self.unix_ms)
        state.put_hold(hold)
        self.emit(EventKind.GRANTED, hold, token, hold.reason, since_ms)
        return hold

    def replace_hold(self, old: Hold, new: Hold, reason: str) -> Hold:
        """Ends a hold and grants `new` in its place, with the next fencing token. No waiter is served in between."""
        token = self._last_token = self._last_token + 1
        assert token <= TOKEN_MAX, "fencing tokens are exhausted"
        hold = replace(new, token=token, replaces=old.token, acquired_ms=self.now, undo=None, is_finished=False)
        self.end_hold(old, EventKind.RELEASED, reason=reason, successor=hold)
        self.state.put_hold(hold)
        self.emit(EventKind.GRANTED, hold, token, hold.reason, self.now)
        self._amend_event(replaces=old.token)
        return hold

    def mark_asked(self, hold: Hold, asked: Asked) -> None:
        self.state.put_hold(replace(hold, asked=asked))
        self.emit(EventKind.ASKED, hold, hold.token, asked.reason, hold.acquired_ms)
        self._amend_event(by=asked.by, by_identity=asked.by_identity)

    def notify_holder(self, hold: Hold, *, has_ended: bool, by: Release | None = None) -> None:
        """Tells a holder that someone else takes its hold away. Its session, if any, keeps reporting that."""
        state = self.state
        if state.scalars.version < STOPS:
            return
        if by:
            self._notices.append(Notice(hold, has_ended, by.reason, by.owner, by.request.key.caller))
        else:
            self._notices.append(Notice.of(hold, has_ended=has_ended))
        if hold.session and hold.token not in (session := state.leases[hold.session]).taken:
            state.put_lease(replace(session, taken=(*session.taken, hold.token)[-TAKEN_TOKENS_MAX:]))

    def is_idle(self, hold: Hold) -> bool:
        """Returns whether a hold's work is known to have ended, so that a break need not wait for anything."""
        return hold.is_finished and self.state.scalars.version >= FINISHED_HOLDS

    def end_hold(
        self,
        hold: Hold,
        kind: EventKind,
        *,
        reason: str = "",
        by: Release | None = None,
        successor: Hold | None = None,
        is_taken: bool = False,
        is_confirmed: bool = False,
        is_unused: bool = False,
    ) -> None:
        """Ends a hold and its own lease, unless a successor keeps that, and starts the expiry of its request records.

        If the hold expired or was broken, its lock delay begins. A hold whose holder was told to stop counts as broken,
        however it ends. `is_taken` means that someone other than the holder ends it, and `is_confirmed` that the
        holder is known not to work under it any more. With `is_unused` it never did, so the hold was no attempt.
        """
        state, stop, has_run = self.state, hold.stop, hold.once is not None
        if hold.is_lost and kind is EventKind.RELEASED and not successor:
            kind = EventKind.EXPIRED  # The holder's releases can arrive in any order.
        if is_taken:
            self.notify_holder(hold, has_ended=True, by=by)
        if stop:
            outcome = Confirmed if is_confirmed else Unconfirmed
            for record in state.stop_records_of(hold):
                self.expire_record(record.after_stop(outcome.__name__, stop))
            kind, reason = EventKind.BROKEN, reason if by else stop.reason
        with_session = hold.session > 0 and state.leases[hold.session].ending
        state.drop_hold(hold)
        if hold.lease and not hold.session and not (successor and successor.lease == hold.lease):
            state.drop_lease(state.leases[hold.lease])
        for record in state.records_of_hold(hold):
            self.expire_record(record)
        if hold.lock_delay_ms and kind in (EventKind.EXPIRED, EventKind.BROKEN) and not self.is_idle(hold):
            self._begin_delays(hold)
        if state.waiters:
            for want in hold.wants:
                if self._may_be_awaited(want):
                    self.dirty[want] = None
        event = self.emit(kind, hold, hold.token, reason, hold.acquired_ms)
        if by:
            event = self._amend_event(by=by.owner, by_identity=by.request.key.caller, by_credential=by.credential)
        elif stop:
            event = self._amend_event(by=stop.by, by_identity=stop.by_identity, by_credential=stop.by_credential)
        elif successor:
            event = self._amend_event(replaced_by=successor.token)
        if is_unused and hold.undo:
            attempts.revert(state, hold)
            hold = replace(hold, once=None, run_attempt=0)  # the history must not show a failed attempt either
        succeeded = hold.once is not None and attempts.end(state, hold, kind, successor, self.unix_ms)
        run = state.runs[attempts.run_key(hold)] if hold.once else None
        self._ended.append(Ended(hold, event, with_session, succeeded, run))
        if has_run:
            self.skip_waiters(hold.wants[0].name)

    def end_with_lease(self, hold: Hold) -> None:
        """Ends a hold whose lease has expired or whose session was closed."""
        is_released = hold.is_finished or self.state.leases[hold.lease].closed
        self.end_hold(hold, EventKind.RELEASED if is_released else EventKind.EXPIRED)

    def _may_be_awaited(self, want: Want) -> bool:
        state = self.state
        if want.mode in TREE_MODES or state.lock(want.name).queue:
            return True
        return bool(state.trees) and any(tree.queue for tree in state.trees_above(want.name))

    def _begin_delays(self, hold: Hold) -> None:
        for name, mode in hold.wants:
            slots = slots_of(hold.slots, name)
            delay = Delay(name, mode, self.now + hold.lock_delay_ms, slots.held if slots else ())
            present = self.state.delays.get(delay.key)
            if present is None or delay.until_ms > present.until_ms:
                self.state.put_delay(delay)

    def end_delay(self, delay: Delay) -> None:
        self.state.drop_delay(delay)
        want = Want(delay.name, delay.mode)
        slots = (Slots(delay.name, len(delay.slots), held=delay.slots),) if delay.slots else ()
        self.dirty[want] = None
        self._revision += 1
        self._events.append(Event(self._revision, EventKind.DELAY_ENDED, (want,), self.now, slots=slots))

    # -- waiters

    def enqueue(self, waiter: Waiter, *, needs_search: bool) -> None:
        """Queues a new waiter at a gate that is closed."""
        gate = gates.closed_gate(self.state.locks, waiter)
        self.state.put_waiter(replace(waiter, gate=gate, needs_search=needs_search))

    def let_pass(self, passes: dict[Key, int]) -> None:
        """Gives queued waiters the earlier horizons that a deadlock search chose."""
        for key, horizon in passes.items():
            waiter = self.state.waiters[key]
            self.state.put_waiter(replace(waiter, passes=horizon, gate=waiter.gate if waiter.is_offered else None))
            self.dirty.update(dict.fromkeys(waiter.wants))

    def end_wait(self, waiter: Waiter, outcome: Outcome, reason: str, **recorded: Any) -> None:
        """Removes a waiter without granting it, records the outcome, and sends that to the waiting call.

        `recorded` has the other fields of the request record from which a retry rebuilds the outcome, if it needs any.
        """
        token, count = recorded_numbers(outcome)
        self._dequeue(waiter, reason, outcome=type(outcome).__name__, token=token, count=count, **recorded)
        self.answer(waiter.call, outcome, waiter.key)

    def time_out(self, waiter: Waiter) -> None:
        """Removes a waiter whose wait has timed out, and tells its call which other requests block the locks."""
        if waiter.once and self._dismiss(waiter):
            return
        self._dequeue(waiter, "timed out", outcome=TimedOut.__name__)
        self.answer(waiter.call, TimedOut(self.conflict(*split_names(waiter.wants))), waiter.key)

    def skip_if_paused(self, row: Acquire | Waiter) -> bool:
        """Skips the run of a request if its job is paused, and returns whether it did."""
        pause = attempts.skipping_pause(self.state, row)
        if pause:
            self._last_token += 1
            attempts.skip(self.state, row, pause, self._last_token, self.unix_ms)
            self.dirty[row.wants[0]] = None  # the run's waiters must be dismissed
        return pause is not None

    def skip_waiters(self, name: str) -> None:
        """Skips the runs for which a job's waiters ask, if it is paused. grant_waiters() then dismisses them.

        This follows every change that could let such a waiter start: a pause, the end of a run, and forgetting one.
        """
        if jobs.pause_of(self.state, name):
            for waiter in [self.state.waiters[key] for key in self.state.lock(name).queue]:
                self.skip_if_paused(waiter)

    def _dismiss(self, waiter: Waiter) -> bool:
        """Ends the wait of a request whose run has succeeded or has no attempts left. Returns whether it did."""
        outcome = attempts.dismissal(self.state, waiter)
        if outcome is not None:
            self.end_wait(waiter, outcome, attempts.dismissal_reason(outcome.run), run=outcome.run)
        return outcome is not None

    def _dismiss_decided(self) -> None:
        """Dismisses the waiters that their run records refuse, wherever they are in the queue, while steps last."""
        for key in sorted(self.state.run_index.decided):
            while self.steps_left > 0 and (waiter := self.state.first_waiter_for(key)) and self._dismiss(waiter):
                self.steps_left -= 1

    def _dequeue(self, waiter: Waiter, reason: str, **recorded: Any) -> None:
        state = self.state
        state.drop_waiter(waiter)
        self._dequeued.append(waiter)
        if waiter.once:
            attempts.unreserve(state, waiter)
        names, trees = split_names(waiter.wants)
        self.expire_record(replace(state.records[waiter.key], **{"names": names, "trees": trees, **recorded}))
        self.dirty.update(dict.fromkeys(waiter.wants))
        event = self.emit(EventKind.LEFT, waiter, 0, reason, waiter.since_ms)
        self._ended.append(Ended(waiter, event, with_session=False))

    # -- the queues

    def grant_waiters(self) -> None:
        """Grants the waiters that are no longer blocked, in arrival order, as far as this entry's steps allow."""
        state = self.state
        if state.run_index.decided and self.steps_left > 0:
            self._dismiss_decided()
        if self.steps_left <= 0:
            self._grant_successor()
        while True:
            locks = state.locks  # this indexes the previous grant, which may block the next waiter
            may_continue = self.steps_left > 0
            if self.dirty:
                dirty, self.dirty = self.dirty, {}
                state.gates.recheck(locks, dirty)
                self.steps_left -= sum([self._limits_steps(name) for name, mode in dirty if mode is Mode.SLOTS])
            if not may_continue or (waiter := state.gates.first_due(locks)) is None:
                return
            self._examine(waiter)

    def _examine(self, waiter: Waiter) -> None:
        """Grants a due waiter or offers it the lock, or else moves it to a gate that is closed."""
        self.steps_left -= len(waiter.wants)
        for slots in waiter.slots:
            self.steps_left -= slots.take // SLOTS_PER_STEP + self._limits_steps(slots.name)
        if gate := self._closed_gate(waiter):
            self.state.put_waiter(replace(waiter, gate=gate))
        elif waiter.must_claim:
            self._offer(waiter)
        else:
            self._grant_waiter(waiter)

    def _offer(self, waiter: Waiter) -> None:
        """Asks a waiter's node to claim the lock, and extends the wait if the claim might come too late.

        The first waiter of an overloaded lock is always about to time out, so otherwise no claim would ever succeed.
        """
        if waiter.until_ms and self.state.scalars.version >= BUSY_LOCKS:
            waiter = replace(waiter, until_ms=max(waiter.until_ms, self.now + CLAIM_WITHIN_MS))
        self.state.put_waiter(replace(waiter, gate=Gate(GateKind.OFFERED)))
        self.answer(waiter.call, Queued(0, is_offered=True), waiter.key)

    def claim(self, waiter: Waiter) -> bool:
        """Grants a waiter that was offered the lock, unless it is blocked again. Returns whether its wait has ended."""
        if gate := self._closed_gate(waiter):
            self.state.put_waiter(replace(waiter, gate=gate))
            return False
        self._grant_waiter(waiter)
        return True

    def _limits_steps(self, name: str) -> int:
        """Returns the extra steps that it takes to check a semaphore whose waiters state many different limits."""
        return len(self.state.lock(name).semaphore.queues) // blocking.FEW_LIMITS

    def _closed_gate(self, waiter: Waiter) -> Gate | None:
        return gates.closed_gate(self.state.locks, waiter) if self._is_alive(waiter) else Gate(GateKind.ENDING)

    def _grant_successor(self) -> None:
        """Passes a freed lock to a waiter that is first in all its queues, so that no backlog elsewhere delays it."""
        locks = self.state.locks

        def head(want: Want) -> Key | None:
            return next(iter(locks.table(want.mode).by_name.get(want.name, NO_LOCK).queue), None)

        if key := next(filter(None, map(head, self.dirty)), None):
            waiter = self.state.waiters[key]
            if all(head(want) == key for want in waiter.wants):
                self.serve_if_unblocked(waiter)

    def serve_if_unblocked(self, waiter: Waiter) -> bool:
        """Grants or offers a waiter its lock ahead of the backlog. Returns False if the waiter is left as it was."""
        if waiter.must_claim and self.state.scalars.version < BUSY_LOCKS:
            return False
        if waiter.is_offered or self._closed_gate(waiter):
            return False
        if not waiter.must_claim:
            self._grant_waiter(waiter)
        elif not (waiter.once and self._dismiss(waiter)):
            self._offer(waiter)
        return True

    def _is_alive(self, waiter: Waiter) -> bool:
        if waiter.session and self.state.has_lapsed(waiter.session):
            return False
        return not waiter.ends_with_call or waiter.call[:2] not in self.state.ending_nodes

    def _grant_waiter(self, waiter: Waiter) -> None:
        if waiter.once and self._dismiss(waiter):  # a backlog may not have reached it yet
            return
        state = self.state
        state.drop_waiter(waiter)
        self._dequeued.append(waiter)
        hold = self.grant(waiter, waiter.key, waiter.since_ms, waiter.horizon)
        state.put_record(replace(state.records[waiter.key], outcome="Granted", token=hold.token))
        self.answer(waiter.call, granted(state, hold, self.now - waiter.parked_ms), waiter.key)
        for slots in waiter.slots:
            self.dirty[Want(slots.name, Mode.SLOTS)] = None

    # -- conflicts

    def conflict(self, names: tuple[str, ...], trees: tuple[str, ...] = (), *, own: int = 0) -> Conflict:
        """Describes what blocks these lock names and tree prefixes, apart from the hold with the fencing token `own`.

        The result has up to HOLDERS_REPORTED_MAX holders, the number of waiters, and the end of the longest lock delay.
        """
        state = self.state
        found: list[Holder] = []
        waiters = delayed_until_ms = 0
        for name, lock in chain(_locks_on(state, names), _locks_in(state, trees)):
            waiters += len(lock.queue)
            delayed_until_ms = max(delayed_until_ms, lock.delayed_until_ms)
            others = ((token, mode) for token, mode in lock.holders.items() if token != own)
            for token, mode in islice(others, HOLDERS_REPORTED_MAX - len(found)):
                found.append(holder(state, state.holds[token], Want(lock.name, mode), name))
        return Conflict(tuple(found), waiters, delayed_until_ms)


def split_names(wants: tuple[Want, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the lock names and the tree prefixes of a request."""
    names = tuple([name for name, mode in wants if mode not in TREE_MODES])
    return names, tuple([name for name, mode in wants if mode in TREE_MODES])


def _locks_on(state: State, names: tuple[str, ...]) -> Iterator[tuple[str, Lock]]:
    """Yields each name with the trees above it and with its own lock."""
    for name in names:
        for lock in (*state.trees_above(name), state.lock(name)):
            yield name, lock


def _locks_in(state: State, prefixes: tuple[str, ...]) -> Iterator[tuple[str, Lock]]:
    """Yields the trees above each prefix and the first locks in use beneath it, each with the name to report."""
    for prefix in prefixes:
        above = state.trees_above(prefix)
        yield from ((prefix, tree) for tree in above)
        tree, locks = Want(prefix, Mode.EXCLUSIVE_TREE), state.locks
        only_awaited = (lock for lock in locks.awaited(tree) if lock.mode is None)
        beneath = (lock for lock in chain(locks.occupying(tree), only_awaited) if lock not in above)
        yield from ((lock.name, lock) for lock in islice(beneath, HOLDERS_REPORTED_MAX))


def granted(state: State, hold: Hold, waited_ms: int = 0) -> Granted:
    """Returns the outcome that reports a hold to the request that has it."""
    wants = hold.wants if hold.slots or hold.replaces else ()
    run = state.runs[attempts.run_key(hold)] if hold.once else None
    remaining_ms = state.remaining_ms(hold.lease)
    if hold.stop:  # the time to stop extends the lease, but is no time to work
        remaining_ms = max(0, hold.stop.lease_until_ms - state.scalars.clock_ms)
    return Granted(hold.token, remaining_ms, waited_ms, hold.count, wants, hold.slots, run)


def holder(state: State, hold: Hold, want: Want, name: str) -> Holder:
    """Describes one want of a hold. `name` is the want's own name, or a name beneath it if the want is a tree."""
    lease = state.leases.get(hold.lease)
    return Holder(
        name=name,
        mode=want.mode,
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
        tree=want.name if want.mode in TREE_MODES else "",
        slots=slots_of(hold.slots, want.name) if hold.slots else None,
        asked=hold.asked,
        run_key=hold.once.key if hold.once else "",
        run_attempt=hold.run_attempt,
        in_use=hold.in_use and not hold.is_finished,
        stop=hold.stop,
    )
