"""Applies the commands that acquire, release, cancel, withdraw and renew locks."""

from msgspec.structs import replace

from lockd.machine.commands import Acquire, Agent, Cancel, Counted, Mode, Release, Renew, Withdraw
from lockd.machine.constants import LOCK_DELAY_MAX_MS, SET_MAX
from lockd.machine.deadlock import SearchTooLong, closing_cycle
from lockd.machine.dedup import is_answered, keep, known, repeated, repeated_once
from lockd.machine.index.locks import NO_LOCK
from lockd.machine.outcomes import (
    Cancelled,
    Deadlock,
    Granted,
    HeldByOther,
    NotHeld,
    Outcome,
    Passed,
    Queued,
    Refusal,
    Released,
    Renewed,
    SessionEnded,
    Superseded,
    UpgradeRefused,
    What,
    Withdrawn,
)
from lockd.machine.quotas import refused
from lockd.machine.state import State
from lockd.machine.tables import Hold, NodeKey, Record, Waiter
from lockd.machine.transaction import Turn
from lockd.machine.validation import DURATION_MAX_MS, check_ttl

# -- Acquire


def validate_acquire(ask: Acquire) -> str:
    """Returns the reason why an Acquire must not enter the log, or an empty string if it is valid."""
    names = {name for name, _ in ask.wants}
    if not 0 < len(ask.wants) <= SET_MAX or len(names) < len(ask.wants) or "" in names:
        return f"wants: must be 1 to {SET_MAX} different names"
    if ask.session and ask.ttl_ms:
        return "ttl_ms: must be 0 in a session"
    if ask.wait_ms > DURATION_MAX_MS:
        return f"wait_ms: {ask.wait_ms} is above {DURATION_MAX_MS}"
    if ask.lock_delay_ms > LOCK_DELAY_MAX_MS:
        return f"lock_delay_ms: {ask.lock_delay_ms} is above {LOCK_DELAY_MAX_MS}"
    if ask.reentrant and not (ask.session and ask.agent and len(ask.wants) == 1):
        return "reentrant: requires a session, an agent and one name"
    return check_ttl(ask.ttl_ms)


def acquire(turn: Turn, ask: Acquire) -> None:
    turn.answer(ask.call, _acquire(turn, ask), ask.request.key)


def _acquire(turn: Turn, ask: Acquire) -> Outcome:
    node = turn.state.nodes.get(NodeKey(ask.call.node, ask.call.life))
    if node is None or node.ending:
        return Refusal.STALE_NODE
    before = known(turn, ask.request)
    if before is None:
        return _new(turn, ask)
    if isinstance(before, Refusal):
        return before
    if before.outcome == "Queued":
        return _attempt_again(turn, ask)
    if before.outcome == "Granted":
        _is_told(turn, ask, before)
    return repeated(turn, before)


def _attempt_again(turn: Turn, ask: Acquire) -> Outcome:
    """Handles a retry of a waiting request: the new call replaces the earlier one and keeps its queue position."""
    waiter = turn.state.waiters[ask.request.key]
    if ask.call != waiter.call:
        if ask.attempt and ask.attempt <= waiter.attempt:
            return Superseded()
        turn.answer(waiter.call, Superseded(), waiter.key)
        attempt = ask.attempt or waiter.attempt + 1
        waiter = replace(waiter, call=ask.call, attempt=attempt, parked_ms=turn.now)
        turn.state.put_waiter(waiter)
    return Queued(_position(turn.state, waiter))


def _is_told(turn: Turn, ask: Acquire, record: Record) -> None:
    """Notes that a retry has received the grant, so that a withdrawal of the original call can no longer release the
    hold.
    """
    hold = turn.state.holds.get(record.token)
    if hold is not None and hold.call is not None and hold.call != ask.call:
        turn.state.put_hold(replace(hold, call=None))


def _new(turn: Turn, ask: Acquire) -> Outcome:
    """Grants, queues or refuses a request that has not been seen before."""
    state, request = turn.state, ask.request
    if ask.session and state.session(ask.session, request.key.caller) is None:
        return keep(turn, request, SessionEnded())
    if ask.reentrant and ask.session and (held := _held_by(state, ask)) is not None:
        return _again(turn, ask, held)
    if _is_free(state, ask):
        if state.quotas and (over := refused(turn, request, Counted.HOLDS, ask.wants)):
            return over
        hold = turn.grant(ask, request.key, turn.now, by_name=ask.by_name)
        return keep(turn, request, Granted(hold.token, state.remaining_ms(hold.lease)), token=hold.token)
    if not ask.wait_ms:
        names = tuple([name for name, _ in ask.wants])
        return keep(turn, request, HeldByOther(turn.conflict(names)), names=names)
    if state.quotas and (over := refused(turn, request, Counted.WAITERS, ask.wants)):
        return over
    unchecked = False
    try:
        if cycle := closing_cycle(state, ask):
            return keep(turn, request, Deadlock(cycle), cycle=cycle)
    except SearchTooLong:
        unchecked = True
    return _enqueue(turn, ask, unchecked=unchecked)


def _enqueue(turn: Turn, ask: Acquire, *, unchecked: bool) -> Outcome:
    state = turn.state
    arrival = state.scalars.last_arrival + 1
    state.set_scalars(last_arrival=arrival)
    waiter = Waiter(
        arrival=arrival,
        key=ask.request.key,
        wants=ask.wants,
        session=ask.session,
        agent=ask.agent,
        ttl_ms=ask.ttl_ms,
        until_ms=turn.now + ask.wait_ms if ask.wait_ms > 0 else 0,
        lock_delay_ms=ask.lock_delay_ms,
        owner=ask.owner,
        reason=ask.reason,
        metadata=ask.metadata,
        since_ms=turn.now,
        call=ask.call,
        attempt=ask.attempt or 1,
        parked_ms=turn.now,
    )
    state.put_waiter(waiter)
    turn.tell(What.WAITING, waiter, 0, waiter.reason, 0)
    return keep(turn, ask.request, Queued(_position(state, waiter), unchecked))


def _is_free(state: State, ask: Acquire) -> bool:
    """Returns whether no hold, lock delay or waiter conflicts with any lock of the request."""
    for name, mode in ask.wants:
        lock = state.lock(name)
        if lock is NO_LOCK:
            continue
        before = lock.queue if mode is Mode.EXCLUSIVE else lock.exclusives
        if before or not lock.admits(mode):
            return False
    return True


def _position(state: State, waiter: Waiter) -> int:
    """Returns how many waiters are ahead of this one, summed over all its queues.

    It counts from the tail of each queue, which is fast for a new waiter.
    """
    places = 0
    for name, _ in waiter.wants:
        queue = state.lock(name).queue
        behind = 0
        for arrival in reversed(queue.values()):
            if arrival <= waiter.arrival:
                break
            behind += 1
        places += len(queue) - behind - 1
    return places


# -- re-entrancy


def _held_by(state: State, ask: Acquire) -> Hold | None:
    """Returns the hold that the requesting agent already has on the requested lock in its session, if any."""
    agent = Agent(ask.request.key.caller, ask.session, ask.agent)
    return _hold_of(state, agent, ask.wants[0].name)


def _hold_of(state: State, agent: Agent, name: str) -> Hold | None:
    holders = state.lock(name).holders
    return next((state.holds[token] for token in state.of_agent(agent).holds if token in holders), None)


def _again(turn: Turn, ask: Acquire, hold: Hold) -> Outcome:
    """Re-enters a hold that the agent already has, unless the request would upgrade it from shared to exclusive."""
    name, mode = ask.wants[0]
    if mode is Mode.EXCLUSIVE and turn.state.lock(name).holders[hold.token] is Mode.SHARED:
        return keep(turn, ask.request, UpgradeRefused(hold.token), token=hold.token)
    counted = replace(hold, count=hold.count + 1)
    turn.state.put_hold(counted)
    granted = Granted(hold.token, turn.state.remaining_ms(hold.lease), count=counted.count)
    return keep(turn, ask.request, granted, token=hold.token)


def _let_go(turn: Turn, hold: Hold, *, reason: str = "") -> int:
    """Decrements the hold's re-entrancy count, ends the hold if that reaches 0, and returns the remaining count."""
    if hold.count > 1:
        turn.state.put_hold(replace(hold, count=hold.count - 1))
        return hold.count - 1
    turn.free(hold, What.RELEASED, reason=reason)
    return 0


# -- Release, Cancel, Withdraw, Renew


def release(turn: Turn, ask: Release) -> None:
    turn.answer(ask.call, _release(turn, ask))


def _release(turn: Turn, ask: Release) -> Outcome:
    before = known(turn, ask.request)
    if before is not None:
        return repeated_once(turn, before)
    hold = _named(turn.state, ask)
    if hold is None:
        other = turn.state.holds.get(ask.token)
        name = ask.name or (other.wants[0].name if other else "")
        names = (name,) if name else ()
        return keep(turn, ask.request, NotHeld(turn.conflict(names).holders), names=names)
    if ask.force:
        turn.break_hold(hold, ask)
        count = 0
    else:
        count = _let_go(turn, hold)
    return keep(turn, ask.request, Released(hold.token, count), token=hold.token, count=count)


def _named(state: State, ask: Release) -> Hold | None:
    """Returns the hold that a Release identifies, or None if there is none or the caller may not release it."""
    caller = ask.request.key.caller
    if ask.by_name:
        held = [state.holds[token] for token in state.lock(ask.name).holders]
        return next((hold for hold in held if hold.by_name and not hold.lease and hold.key.caller == caller), None)
    if ask.session:
        return _hold_of(state, Agent(caller, ask.session, ask.agent), ask.name)
    hold = state.holds.get(ask.token)
    if hold is None or (ask.name and ask.token not in state.lock(ask.name).holders):
        return None
    return hold if ask.force or hold.key.caller == caller else None


def cancel(turn: Turn, ask: Cancel) -> None:
    turn.answer(ask.call, _cancel(turn, ask))


def _cancel(turn: Turn, ask: Cancel) -> Outcome:
    state = turn.state
    if is_answered(turn, ask.key):
        return Refusal.ANSWERED
    record = state.records.get(ask.key)
    if record is None:
        record = Record(key=ask.key, asked=b"", outcome="Cancelled")
        turn.expire_record(record)
    elif record.outcome == "Queued":
        turn.leave(state.waiters[ask.key], Cancelled(), "cancelled")
    elif record.outcome == "Granted" and (hold := state.holds.get(record.token)):
        turn.expire_record(replace(record, outcome="Cancelled"))
        _let_go(turn, hold, reason="cancelled")
    return Cancelled()


def withdraw(turn: Turn, ask: Withdraw) -> None:
    """Removes the waiter or releases the hold of a call that has ended, unless a retry has taken over the request."""
    state = turn.state
    record = state.records.get(ask.key)
    if record and record.outcome == "Queued":
        waiter = state.waiters[ask.key]
        if waiter.call == ask.ended and not waiter.session:
            turn.leave(waiter, Withdrawn(), "withdrawn")
    elif record and record.outcome == "Granted":
        hold = state.holds.get(record.token)
        if hold and hold.call == ask.ended and not hold.session:
            turn.expire_record(replace(record, outcome="Withdrawn"))
            turn.free(hold, What.RELEASED, reason="withdrawn")
    turn.answer(ask.call, Passed())


def renew(turn: Turn, ask: Renew) -> None:
    turn.answer(ask.call, _renew(turn, ask))


def _renew(turn: Turn, ask: Renew) -> Outcome:
    state = turn.state
    hold = state.holds.get(ask.token)
    if hold is None or hold.key.caller != ask.caller:
        return NotHeld()
    if not hold.lease:
        return Refusal.NO_LEASE
    if hold.session:
        return Refusal.IN_SESSION
    lease = state.leases[hold.lease]
    deadline_ms = turn.now + ask.ttl_ms
    if deadline_ms >= lease.deadline_ms:
        state.put_lease(replace(lease, deadline_ms=deadline_ms, ttl_ms=ask.ttl_ms))
    return Renewed(state.remaining_ms(lease.id))
