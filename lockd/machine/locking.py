"""Applies the commands that acquire, release, cancel, withdraw and renew locks."""

from msgspec.structs import replace

from lockd.machine.commands import Acquire, Agent, Cancel, Mode, QuotaResource, Release, Renew, Withdraw
from lockd.machine.constants import LOCK_DELAY_MAX_MS, NAMES_PER_REQUEST_MAX
from lockd.machine.deadlock import SearchTooLong, find_cycle
from lockd.machine.dedup import is_answered, look_up, record_outcome, replay, replay_final
from lockd.machine.index.locks import NO_LOCK
from lockd.machine.outcomes import (
    Cancelled,
    Deadlock,
    EventKind,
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
    Withdrawn,
)
from lockd.machine.quotas import check_quotas
from lockd.machine.state import State
from lockd.machine.tables import Hold, NodeKey, Record, Waiter
from lockd.machine.transaction import Transaction
from lockd.machine.validation import DURATION_MAX_MS, check_ttl

# -- Acquire


def validate_acquire(command: Acquire) -> str:
    """Returns the reason why an Acquire must not enter the log, or an empty string if it is valid."""
    names = {name for name, _ in command.wants}
    if not 0 < len(command.wants) <= NAMES_PER_REQUEST_MAX or len(names) < len(command.wants) or "" in names:
        return f"wants: must be 1 to {NAMES_PER_REQUEST_MAX} different names"
    if command.session and command.ttl_ms:
        return "ttl_ms: must be 0 in a session"
    if command.wait_ms > DURATION_MAX_MS:
        return f"wait_ms: {command.wait_ms} is above {DURATION_MAX_MS}"
    if command.lock_delay_ms > LOCK_DELAY_MAX_MS:
        return f"lock_delay_ms: {command.lock_delay_ms} is above {LOCK_DELAY_MAX_MS}"
    if command.reentrant and not (command.session and command.agent and len(command.wants) == 1):
        return "reentrant: requires a session, an agent and one name"
    return check_ttl(command.ttl_ms)


def acquire(txn: Transaction, command: Acquire) -> Outcome:
    node = txn.state.nodes.get(NodeKey(command.call.node, command.call.life))
    if node is None or node.ending:
        return Refusal.STALE_NODE
    previous = look_up(txn, command.request)
    if previous is None:
        return _acquire_new(txn, command)
    if isinstance(previous, Refusal):
        return previous
    if previous.outcome == "Queued":
        return _retry_waiting(txn, command)
    if previous.outcome == "Granted":
        _mark_delivered(txn, command, previous)
    return replay(txn, previous)


def _retry_waiting(txn: Transaction, command: Acquire) -> Outcome:
    """Handles a retry of a waiting request: the new call replaces the earlier one and keeps its queue position."""
    waiter = txn.state.waiters[command.request.key]
    if command.call != waiter.call:
        if command.attempt and command.attempt <= waiter.attempt:
            return Superseded()
        txn.answer(waiter.call, Superseded(), waiter.key)
        attempt = command.attempt or waiter.attempt + 1
        waiter = replace(waiter, call=command.call, attempt=attempt, parked_ms=txn.now)
        txn.state.put_waiter(waiter)
    return Queued(_position(txn.state, waiter))


def _mark_delivered(txn: Transaction, command: Acquire, record: Record) -> None:
    """Notes that a retry has received the grant, so that a withdrawal of the original call can no longer release the
    hold.
    """
    hold = txn.state.holds.get(record.token)
    if hold is not None and hold.call is not None and hold.call != command.call:
        txn.state.put_hold(replace(hold, call=None))


def _acquire_new(txn: Transaction, command: Acquire) -> Outcome:
    """Grants, queues or refuses a request that has not been seen before."""
    state, request = txn.state, command.request
    if command.session and state.session(command.session, request.key.caller) is None:
        return record_outcome(txn, request, SessionEnded())
    if command.reentrant and command.session and (held := _held_by(state, command)) is not None:
        return _reenter(txn, command, held)
    if _is_free(state, command):
        if state.quotas and (refusal := check_quotas(txn, request, QuotaResource.HOLDS, command.wants)):
            return refusal
        hold = txn.grant(command, request.key, txn.now, by_name=command.by_name)
        return record_outcome(txn, request, Granted(hold.token, state.remaining_ms(hold.lease)), token=hold.token)
    if not command.wait_ms:
        names = tuple([name for name, _ in command.wants])
        return record_outcome(txn, request, HeldByOther(txn.conflict(names)), names=names)
    if state.quotas and (refusal := check_quotas(txn, request, QuotaResource.WAITERS, command.wants)):
        return refusal
    unchecked = False
    try:
        if cycle := find_cycle(state, command):
            return record_outcome(txn, request, Deadlock(cycle), cycle=cycle)
    except SearchTooLong:
        unchecked = True
    return _enqueue(txn, command, unchecked=unchecked)


def _enqueue(txn: Transaction, command: Acquire, *, unchecked: bool) -> Outcome:
    state = txn.state
    arrival = state.scalars.last_arrival + 1
    state.set_scalars(last_arrival=arrival)
    waiter = Waiter(
        arrival=arrival,
        key=command.request.key,
        wants=command.wants,
        session=command.session,
        agent=command.agent,
        ttl_ms=command.ttl_ms,
        until_ms=txn.now + command.wait_ms if command.wait_ms > 0 else 0,
        lock_delay_ms=command.lock_delay_ms,
        owner=command.owner,
        reason=command.reason,
        metadata=command.metadata,
        since_ms=txn.now,
        call=command.call,
        attempt=command.attempt or 1,
        parked_ms=txn.now,
    )
    state.put_waiter(waiter)
    txn.emit(EventKind.WAITING, waiter, 0, waiter.reason, 0)
    return record_outcome(txn, command.request, Queued(_position(state, waiter), unchecked))


def _is_free(state: State, command: Acquire) -> bool:
    """Returns whether no hold, lock delay or waiter conflicts with any lock of the request."""
    for name, mode in command.wants:
        lock = state.lock(name)
        if lock is NO_LOCK:
            continue
        waiters_ahead = lock.queue if mode is Mode.EXCLUSIVE else lock.exclusives
        if waiters_ahead or not lock.admits(mode):
            return False
    return True


def _position(state: State, waiter: Waiter) -> int:
    """Returns how many waiters are ahead of this one, summed over all its queues.

    It counts from the tail of each queue, which is fast for a new waiter.
    """
    position = 0
    for name, _ in waiter.wants:
        queue = state.lock(name).queue
        behind = 0
        for arrival in reversed(queue.values()):
            if arrival <= waiter.arrival:
                break
            behind += 1
        position += len(queue) - behind - 1
    return position


# -- re-entrancy


def _held_by(state: State, command: Acquire) -> Hold | None:
    """Returns the hold that the requesting agent already has on the requested lock in its session, if any."""
    agent = Agent(command.request.key.caller, command.session, command.agent)
    return _hold_of(state, agent, command.wants[0].name)


def _hold_of(state: State, agent: Agent, name: str) -> Hold | None:
    holders = state.lock(name).holders
    return next((state.holds[token] for token in state.of_agent(agent).holds if token in holders), None)


def _reenter(txn: Transaction, command: Acquire, hold: Hold) -> Outcome:
    """Re-enters a hold that the agent already has, unless the request would upgrade it from shared to exclusive."""
    name, mode = command.wants[0]
    if mode is Mode.EXCLUSIVE and txn.state.lock(name).holders[hold.token] is Mode.SHARED:
        return record_outcome(txn, command.request, UpgradeRefused(hold.token), token=hold.token)
    counted = replace(hold, count=hold.count + 1)
    txn.state.put_hold(counted)
    granted = Granted(hold.token, txn.state.remaining_ms(hold.lease), count=counted.count)
    return record_outcome(txn, command.request, granted, token=hold.token)


def _release_once(txn: Transaction, hold: Hold, *, reason: str = "") -> int:
    """Decrements the hold's re-entrancy count, ends the hold if that reaches 0, and returns the remaining count."""
    if hold.count > 1:
        txn.state.put_hold(replace(hold, count=hold.count - 1))
        return hold.count - 1
    txn.end_hold(hold, EventKind.RELEASED, reason=reason)
    return 0


# -- Release, Cancel, Withdraw, Renew


def release(txn: Transaction, command: Release) -> Outcome:
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    hold = _hold_to_release(txn.state, command)
    if hold is None:
        other = txn.state.holds.get(command.token)
        name = command.name or (other.wants[0].name if other else "")
        names = (name,) if name else ()
        return record_outcome(txn, command.request, NotHeld(txn.conflict(names).holders), names=names)
    if command.force:
        txn.end_hold(hold, EventKind.BROKEN, reason=command.reason, by=command)
        count = 0
    else:
        count = _release_once(txn, hold)
    return record_outcome(txn, command.request, Released(hold.token, count), token=hold.token, count=count)


def _hold_to_release(state: State, command: Release) -> Hold | None:
    """Returns the hold that a Release identifies, or None if there is none or the caller may not release it."""
    caller = command.request.key.caller
    if command.by_name:
        held = [state.holds[token] for token in state.lock(command.name).holders]
        return next((hold for hold in held if hold.by_name and not hold.lease and hold.key.caller == caller), None)
    if command.session:
        return _hold_of(state, Agent(caller, command.session, command.agent), command.name)
    hold = state.holds.get(command.token)
    if hold is None or (command.name and command.token not in state.lock(command.name).holders):
        return None
    return hold if command.force or hold.key.caller == caller else None


def cancel(txn: Transaction, command: Cancel) -> Outcome:
    state = txn.state
    if is_answered(txn, command.key):
        return Refusal.ANSWERED
    record = state.records.get(command.key)
    if record is None:
        record = Record(key=command.key, asked=b"", outcome="Cancelled")
        txn.expire_record(record)
    elif record.outcome == "Queued":
        txn.end_wait(state.waiters[command.key], Cancelled(), "cancelled")
    elif record.outcome == "Granted" and (hold := state.holds.get(record.token)):
        txn.expire_record(replace(record, outcome="Cancelled"))
        _release_once(txn, hold, reason="cancelled")
    return Cancelled()


def withdraw(txn: Transaction, command: Withdraw) -> Outcome:
    """Removes the waiter or releases the hold of a call that has ended, unless a retry has taken over the request."""
    state = txn.state
    record = state.records.get(command.key)
    if record and record.outcome == "Queued":
        waiter = state.waiters[command.key]
        if waiter.call == command.ended and not waiter.session:
            txn.end_wait(waiter, Withdrawn(), "withdrawn")
    elif record and record.outcome == "Granted":
        hold = state.holds.get(record.token)
        if hold and hold.call == command.ended and not hold.session:
            txn.expire_record(replace(record, outcome="Withdrawn"))
            txn.end_hold(hold, EventKind.RELEASED, reason="withdrawn")
    return Passed()


def renew(txn: Transaction, command: Renew) -> Outcome:
    state = txn.state
    hold = state.holds.get(command.token)
    if hold is None or hold.key.caller != command.caller:
        return NotHeld()
    if not hold.lease:
        return Refusal.NO_LEASE
    if hold.session:
        return Refusal.IN_SESSION
    lease = state.leases[hold.lease]
    deadline_ms = txn.now + command.ttl_ms
    if deadline_ms >= lease.deadline_ms:
        state.put_lease(replace(lease, deadline_ms=deadline_ms, ttl_ms=command.ttl_ms))
    return Renewed(state.remaining_ms(lease.id))
