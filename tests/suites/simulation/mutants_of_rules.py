"""Switches off single rules of the state machine and of a leader's clock, one at a time."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import apply as applying
from lockd.machine import before_v7, blocking, dedup, locking
from lockd.machine import commands as c
from lockd.machine.index.locks import Locks
from lockd.machine.outcomes import Applied, Granted, Lost, Outcome
from lockd.machine.state import State
from lockd.machine.tables import Record, Waiter
from lockd.machine.transaction import Transaction
from lockd.raft.leader_term import LeaderTerm
from lockd.raft.replica import Replica
from tests.raft.open_replica import OpenReplica

Off = Iterator[None]


def patch_handler(kind: type[c.Command], handler: Callable[[Transaction, Any], Outcome]) -> Any:
    """Replaces the state machine's handler for one kind of command. Fails if it has none."""
    assert kind in applying._CHANGES
    return patch.dict(applying._CHANGES, {kind: handler})


@contextlib.contextmanager
def a_repeated_grant_tells_the_whole_ttl() -> Off:
    """A repeated grant reports the whole TTL, so the client counts it again from when it sent the retry."""

    def as_if_new(turn: Transaction, record: Record) -> Outcome:
        hold = turn.state.holds.get(record.token)
        if hold is None:
            return Lost(record.token)
        return Granted(hold.token, turn.state.leases[hold.lease].ttl_ms if hold.lease else 0, count=hold.count)

    with patch.object(dedup, "_replay_grant", as_if_new):
        yield


@contextlib.contextmanager
def a_withdrawal_names_no_call() -> Off:
    """A withdrawal takes effect even if another attempt has taken over the wait or the grant."""
    withdraw = locking.withdraw

    def for_any_call(turn: Transaction, ask: c.Withdraw) -> Outcome:
        state = turn.state
        hold = state.holds.get(state.records[ask.key].token) if ask.key in state.records else None
        present = state.waiters.get(ask.key) or hold
        call = present.call if present else None
        outcome = withdraw(turn, replace(ask, ended=call or ask.ended))
        if hold and hold.call is None and hold.token in state.holds:
            state.put_hold(replace(hold, call=ask.ended))
            withdraw(turn, ask)
        return outcome

    with patch_handler(c.Withdraw, for_any_call):
        yield


@contextlib.contextmanager
def a_reelected_leader_keeps_its_clock() -> Off:
    """A re-elected leader reuses the clock of its first term, which also counted the time without a leader."""
    begin = LeaderTerm.begin
    bases: dict[int, tuple[int, float]] = {}
    note = Replica._note_applied

    def noting(self: OpenReplica, index: int, term: int, entry: c.Entry, applied: Applied) -> None:
        reign = self.leadership.active_term
        before = reign.has_begun if reign else True
        note(self, index, term, entry, applied)
        if reign and reign.has_begun and not before:
            clock_ms, now = bases.setdefault(
                self.calls.incarnation, (self.state.scalars.clock_ms, self._clock.monotonic())
            )
            begin(reign, clock_ms, now)
            reign.max_step_s = float("inf")

    with patch.object(Replica, "_note_applied", noting):
        yield


@contextlib.contextmanager
def the_stamp_is_read_before_the_commands_arrive() -> Off:
    """An entry gets the previous iteration's timestamp, so a lease can begin before it was requested."""
    read = LeaderTerm.read_clock
    last: dict[int, int] = {}

    def before(self: LeaderTerm, now: float) -> int:
        stamp_ms = last.get(self.term, read(self, now))
        last[self.term] = read(self, now)
        return stamp_ms

    with patch.object(LeaderTerm, "read_clock", before):
        yield


@contextlib.contextmanager
def a_request_jumps_the_queue() -> Off:
    """A new request is granted whenever the current holds allow it, ahead of waiting requests."""

    def barging(state: State, ask: c.Acquire) -> bool:
        return not blocking.is_blocked(state.locks, ask.wants, ask.slots, horizon=0)

    with patch.object(locking, "_is_free", barging):
        yield


@contextlib.contextmanager
def a_waiting_set_is_overtaken() -> Off:
    """A waiting set has no place in the queues of free names, so later requests pass it."""

    def alone(locks: Locks, waiter: Waiter, _first_conflicts: object) -> bool:
        return blocking.is_blocked(locks, waiter.wants, waiter.slots, horizon=0)

    with patch.object(before_v7, "_is_waiter_blocked", alone):
        yield


@contextlib.contextmanager
def records_of_grants_are_dropped() -> Off:
    """Records of grants are dropped, so a repeated request counts as a new one."""

    def forgetting(turn: Transaction, request: c.Request, outcome: Granted) -> Outcome:
        dedup.record_grant(turn, request, outcome)
        turn.state.drop_record(turn.state.records[request.key])
        return outcome

    with patch.object(locking, "record_grant", forgetting):
        yield


@contextlib.contextmanager
def a_cancel_of_the_unseen_is_forgotten() -> Off:
    """A Cancel for an unknown id is forgotten, so a Lock that arrives later under this id is granted."""
    cancel = locking.cancel

    def forgetting(turn: Transaction, ask: c.Cancel) -> Outcome:
        unseen = ask.key not in turn.state.records
        outcome = cancel(turn, ask)
        if unseen and ask.key in turn.state.records:
            turn.state.drop_record(turn.state.records[ask.key])
        return outcome

    with patch_handler(c.Cancel, forgetting):
        yield


@contextlib.contextmanager
def quotas_are_ignored() -> Off:
    """A new request is granted whatever the quotas say."""
    with patch.object(locking, "check_quotas", lambda *_: None):
        yield


RULES = {
    "repeated-grant-full-ttl": (a_repeated_grant_tells_the_whole_ttl, 3),
    "withdrawal-ignores-call": (a_withdrawal_names_no_call, 3),
    "reelected-keeps-clock": (a_reelected_leader_keeps_its_clock, 3),
    "early-timestamp": (the_stamp_is_read_before_the_commands_arrive, 3),
    "queue-jumping": (a_request_jumps_the_queue, 3),
    "waiting-set-overtaken": (a_waiting_set_is_overtaken, 3),
    "grant-records-dropped": (records_of_grants_are_dropped, 3),
    "early-cancel-forgotten": (a_cancel_of_the_unseen_is_forgotten, 3),
    "quotas-ignored": (quotas_are_ignored, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
