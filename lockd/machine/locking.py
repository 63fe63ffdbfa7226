"""Applies the commands that acquire, release, cancel, withdraw, renew and ask for locks."""

from bisect import bisect_left
from collections.abc import KeysView
from itertools import islice

from msgspec.structs import replace

from lockd.machine import attempts, blocking, overdue, stopping, wait_graph
from lockd.machine.commands import (
    GENERATED_DIGEST,
    Acquire,
    Agent,
    Ask,
    Cancel,
    Key,
    Mode,
    QuotaResource,
    Release,
    Renew,
    Want,
    Withdraw,
)
from lockd.machine.constants import STOP_WAIT_MAX_MS
from lockd.machine.dedup import (
    is_answered,
    look_up,
    record_conflict,
    record_grant,
    record_outcome,
    record_release,
    record_run_outcome,
    record_wait,
    replay,
    replay_final,
)
from lockd.machine.index.locks import NO_LOCK
from lockd.machine.outcomes import (
    AttemptsExhausted,
    Cancelled,
    Deadlock,
    EventKind,
    HoldAsked,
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
from lockd.machine.quotas import check_quotas, check_run
from lockd.machine.semaphores import check_bounds, record_too_few
from lockd.machine.state import State
from lockd.machine.tables import LATEST, Asked, GateKind, Hold, Record, Waiter
from lockd.machine.transaction import Transaction, granted
from lockd.machine.validation import (
    DURATION_MAX_MS,
    check_lock_delay,
    check_once,
    check_schedule,
    check_ttl,
    check_wants,
)
from lockd.machine.versions import (
    BUSY_LOCKS,
    CLAIMS,
    FAILURES,
    LATE_RELEASES,
    LOST_HOLDS,
    OVERLAPS,
    PAUSE_EXCEPTIONS,
    RESENT_ATTEMPTS,
    SCHEDULES,
    SESSION_WITHDRAWALS,
)
from lockd.machine.wants import PLAIN_MODES, contains, covers

# -- Acquire

SUCCESSORS_MAX = 64
"""An Ask whose fencing token has ended looks at this many of the newest holds of its lock, and of each tree above."""


def validate_acquire(command: Acquire) -> str:
    """Returns the reason why an Acquire must not enter the log, or an empty string if it is valid."""
    if problem := check_wants(command):
        return problem
    if command.session and command.ttl_ms:
        return "ttl_ms: must be 0 in a session"
    if command.wait_ms > DURATION_MAX_MS:
        return f"wait_ms: {command.wait_ms} is above {DURATION_MAX_MS}"
    if command.reentrant and not (command.session and command.agent and len(command.wants) == 1):
        return "reentrant: requires a session, an agent and one name"
    if command.once and (problem := check_once(command, command.once)):
        return problem
    if command.schedule and (problem := check_schedule(command.once, command.schedule)):
        return problem
    return check_lock_delay(command.lock_delay_ms) or check_ttl(command.ttl_ms)


def acquire(txn: Transaction, command: Acquire) -> Outcome | None:
    node = command.call[:2]
    if node not in txn.state.nodes or node in txn.state.ending_nodes:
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


def _retry_waiting(txn: Transaction, command: Acquire) -> Outcome | None:
    """Handles a retry of a waiting request: the new call replaces the earlier one and keeps its queue position.

    If the waiter has been offered the lock, the retry claims it. The call is then answered like any other waiter's.
    """
    waiter = txn.state.waiters[command.request.key]
    if command.call != waiter.call:
        lowest = waiter.attempt if txn.state.scalars.version >= RESENT_ATTEMPTS else waiter.attempt + 1
        if 0 < command.attempt < lowest:
            return Superseded()
        txn.answer(waiter.call, Superseded(), waiter.key)
        attempt = command.attempt or waiter.attempt + 1
        waiter = replace(waiter, call=command.call, attempt=attempt, parked_ms=txn.now)
        if waiter.gate and waiter.gate.kind is GateKind.ENDING:  # the new call's node can deliver a grant
            waiter = replace(waiter, gate=None)
            txn.dirty.update(dict.fromkeys(waiter.wants))
        txn.state.put_waiter(waiter)
    if waiter.is_offered and txn.claim(waiter):
        return None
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
    if command.schedule and state.scalars.version < SCHEDULES:
        command = replace(command, schedule=None)
    if command.ignores_pause and state.scalars.version < PAUSE_EXCEPTIONS:
        command = replace(command, ignores_pause=False)
    if command.overlaps and command.once and state.scalars.version >= OVERLAPS:
        command = replace(command, wants=attempts.overlapping_wants(command))
    if command.session and state.session(command.session, request.key.caller) is None:
        return record_outcome(txn, request, SessionEnded())
    is_unused = _are_unused(state, command.wants)
    if not is_unused:
        overdue.end_blocking_holds(txn, command.wants)
    if command.once:
        attempts.reopen(state, command)
        if dismissal := attempts.dismissal(state, command):
            return record_run_outcome(txn, request, dismissal)
        if refusal := check_run(txn, command):
            return refusal
        if txn.skip_if_paused(command):
            return record_run_outcome(txn, request, AttemptsExhausted(state.runs[attempts.run_key(command)]))
    if command.reentrant and command.session and (outcome := _reenter(txn, command)):
        return outcome
    if command.slots and (too_few := check_bounds(state, command.slots)):
        return record_too_few(txn, request, too_few)
    if is_unused or _is_free(state, command):
        return _grant(txn, command, LATEST, {})
    waiter = _new_waiter(txn, command)
    verdict = wait_graph.examine(txn, waiter, may_wait=bool(command.wait_ms))
    if horizon := verdict.passes.pop(waiter.key, 0):
        waiter = replace(waiter, passes=horizon)
        if not blocking.is_blocked(state.locks, waiter.wants, waiter.slots, horizon):
            return _grant(txn, command, horizon, verdict.passes)
    if not command.wait_ms:
        return record_conflict(txn, request, waiter)
    if state.quotas and (refusal := check_quotas(txn, request, QuotaResource.WAITERS, command.wants)):
        return refusal
    if verdict.cycle:
        return record_outcome(txn, request, Deadlock(verdict.cycle), cycle=verdict.cycle)
    txn.let_pass(verdict.passes)
    state.set_scalars(last_arrival=waiter.arrival)
    txn.enqueue(waiter, needs_search=verdict.is_deferred)
    if waiter.once:
        attempts.reserve(state, waiter)
    txn.emit(EventKind.WAITING, waiter, 0, waiter.reason, 0)
    return record_wait(txn, request, Queued(_position(state, waiter), verdict.is_unchecked))


def _grant(txn: Transaction, command: Acquire, horizon: int, passes: dict[Key, int]) -> Outcome:
    """Grants a new request that nothing blocks, unless that would exceed a quota. `passes` is for other waiters."""
    state, request = txn.state, command.request
    if state.quotas and (refusal := check_quotas(txn, request, QuotaResource.HOLDS, command.wants)):
        return refusal
    if passes:
        txn.let_pass(passes)
    hold = txn.grant(command, request.key, txn.now, horizon, by_name=command.by_name)
    return record_grant(txn, request, granted(state, hold))


def _new_waiter(txn: Transaction, command: Acquire) -> Waiter:
    """Returns the row that the request gets if it waits."""
    return Waiter(
        arrival=txn.state.scalars.last_arrival + 1,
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
        slots=command.slots,
        in_use=command.in_use,
        global_agent=command.global_agent,
        once=command.once,
        schedule=command.schedule,
        must_claim=command.request.asked == GENERATED_DIGEST and txn.state.scalars.version >= CLAIMS,
        ignores_pause=command.ignores_pause,
    )


def _are_unused(state: State, wants: tuple[Want, ...]) -> bool:
    """Returns whether these are plain locks without holders, waiters or delays. It does not build the lazy index."""
    for name, mode in wants:
        if mode not in PLAIN_MODES or state.lock(name) is not NO_LOCK or (state.trees and state.trees_above(name)):
            return False
    return True


def _is_free(state: State, command: Acquire) -> bool:
    """Returns whether nothing blocks a new request."""
    return not blocking.is_blocked(state.locks, command.wants, command.slots)


def _position(state: State, waiter: Waiter) -> int:
    """Returns how many waiters are ahead of this one, summed over its queues and those of the trees above it."""
    locks = [lock for want in waiter.wants for lock in state.locks.enclosing(want)]
    return sum([bisect_left(lock.arrivals, waiter.horizon) for lock in locks])


# -- re-entrancy


def _reenter(txn: Transaction, command: Acquire) -> Outcome | None:
    """Re-enters a hold of the agent that covers the request, or returns None if the agent does not hold the lock.

    The request is refused if the agent holds the lock in a weaker mode, or has too few of its slots.
    """
    state, (want,) = txn.state, command.wants
    agent = Agent(command.request.key.caller, command.session, command.agent)
    tokens = {token for lock in state.locks.enclosing(want) for token in _in_session(state, agent, lock.holders.keys())}
    mine = [state.holds[token] for token in sorted(tokens)]
    for hold in mine:
        if covers(hold.wants, hold.slots, want, command.slots):
            counted = replace(hold, count=hold.count + 1, undo=None)
            state.put_hold(counted)
            return record_grant(txn, command.request, granted(state, counted))
    return record_outcome(txn, command.request, UpgradeRefused(mine[0].token)) if mine else None


def _in_session(state: State, agent: Agent, tokens: KeysView[int]) -> set[int]:
    """Returns those of the fencing tokens that the agent holds in its session, whether or not it is a global agent."""
    anywhere = tokens & state.of_agent(agent._replace(session=0)).holds.keys()
    here = {token for token in anywhere if state.holds[token].session == agent.session}
    return here | (tokens & state.of_agent(agent).holds.keys())


def _hold_of(state: State, agent: Agent, name: str) -> Hold | None:
    """Returns the agent's hold on a lock name, or else on the innermost tree that can be released by that name."""
    for lock in state.lock(name), *reversed(state.trees_above(name)):
        for token in sorted(_in_session(state, agent, lock.holders.keys())):
            if _is_released_by(state.holds[token], name):
                return state.holds[token]
    return None


def _is_released_by(hold: Hold, name: str) -> bool:
    """Returns whether a Release may identify the hold by this name.

    Releasing a name beneath a tree can only undo a re-entrant acquisition, so it cannot end a freeze by accident.
    """
    return any(
        want.name == name or (hold.count > 1 and contains(want, Want(name, Mode.EXCLUSIVE))) for want in hold.wants
    )


def _release_once(
    txn: Transaction, hold: Hold, key: Key, *, reason: str = "", is_unused: bool = False, is_lost: bool = False
) -> int:
    """Decrements the hold's re-entrancy count, ends the hold if that reaches 0, and returns the remaining count.

    `key` is the ID of the request that is being made or cancelled, which shows whether it comes from the holder. If
    another client releases a hold that is stopping, the hold ends whatever its count. Otherwise the holder's inner
    release would pass for its confirmation.
    """
    is_taken = stopping.is_from_another_client(key, hold)
    if hold.count > 1 and not (hold.stop and is_taken):
        is_lost = hold.is_lost or (is_lost and txn.state.scalars.version >= LOST_HOLDS)
        if txn.state.scalars.version >= SESSION_WITHDRAWALS:
            hold = replace(hold, call=None)  # This may undo a failed call, which a withdrawal must not undo again.
        txn.state.put_hold(replace(hold, count=hold.count - 1, is_lost=is_lost))
        return hold.count - 1
    is_confirmed = hold.stop is not None and stopping.is_from_holder(key, hold)
    kind = EventKind.EXPIRED if is_lost and not hold.is_finished else EventKind.RELEASED
    txn.end_hold(hold, kind, reason=reason, is_taken=is_taken, is_confirmed=is_confirmed, is_unused=is_unused)
    return 0


# -- Release, Cancel, Withdraw, Renew, Ask


def validate_release(command: Release) -> str:
    """Returns the reason why a Release must not enter the log, or an empty string if it is valid."""
    return f"stop_ms: {command.stop_ms} is above {STOP_WAIT_MAX_MS}" if command.stop_ms > STOP_WAIT_MAX_MS else ""


def release(txn: Transaction, command: Release) -> Outcome:
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    if txn.state.scalars.version < LATE_RELEASES and (command.lost or command.unless_stopping):
        command = replace(command, lost=False, unless_stopping=False)
    hold = _hold_to_release(txn.state, command)
    if hold is not None and txn.state.has_lapsed(hold.lease) and txn.state.scalars.version >= LATE_RELEASES:
        overdue.end_lapsed(txn, hold)
        hold = None
    if hold is None or (hold.stop and command.unless_stopping):
        other = txn.state.holds.get(command.token)
        name = command.name or (other.wants[0].name if other else "")
        names = (name,) if name else ()
        return record_outcome(txn, command.request, NotHeld(txn.conflict(names).holders), names=names)
    if command.stop_ms and stopping.can_be_told(txn, hold):
        return stopping.tell_to_stop(txn, command, hold)
    if command.force:
        txn.end_hold(hold, EventKind.BROKEN, reason=command.reason, by=command, is_taken=True)
        count = 0
    elif command.succeeded and hold.once:
        return _release_succeeded(txn, command, hold)
    else:
        count = _release_once(txn, hold, command.request.key, is_unused=command.unused, is_lost=command.lost)
    return record_release(txn, command.request, Released(hold.token, count))


def _release_succeeded(txn: Transaction, command: Release, hold: Hold) -> Outcome:
    """Records the success of a hold's run and releases the hold, unless its lease has lapsed."""
    state = txn.state
    if state.has_lapsed(hold.lease):
        return record_outcome(txn, command.request, NotHeld())
    attempts.succeed(state, hold, txn.unix_ms)
    if count := _release_once(txn, hold, command.request.key, reason="succeeded"):
        txn.dirty[hold.wants[0]] = None  # a re-entered hold remains, but the waiters with its key are done
    released = Released(hold.token, count, state.runs[attempts.run_key(hold)])
    return record_release(txn, command.request, released)


def _hold_to_release(state: State, command: Release) -> Hold | None:
    """Returns the hold that a Release identifies, or None if there is none or the caller may not release it."""
    caller = command.request.key.caller
    if command.by_name:
        held = (state.holds[token] for token in state.lock(command.name).holders)
        return next((hold for hold in held if hold.by_name and not hold.lease and hold.key.caller == caller), None)
    if command.session:
        return _hold_of(state, Agent(caller, command.session, command.agent), command.name)
    hold = state.holds.get(command.token)
    if hold is None or (command.name and not _is_released_by(hold, command.name)):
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
    elif record.outcome == "Granted" and record.is_replacement:
        return replay(txn, record)  # a Convert or TakeOver cannot be undone, and the old token is gone either way
    elif record.outcome == "Granted" and (hold := state.holds.get(record.token)):
        txn.expire_record(replace(record, outcome="Cancelled"))
        _release_once(txn, hold, command.key, reason="cancelled", is_unused=True)
    return Cancelled()


def withdraw(txn: Transaction, command: Withdraw) -> Outcome:
    """Removes the waiter or releases the hold of a call that has ended, unless a retry has taken over the request."""
    state = txn.state
    record = state.records.get(command.key)
    unless_served = command.unless_served and state.scalars.version >= BUSY_LOCKS
    if record and record.outcome == "Queued":
        waiter = state.waiters[command.key]
        if waiter.call == command.ended and waiter.ends_with_call and not (unless_served and waiter.is_offered):
            txn.end_wait(waiter, Withdrawn(), "withdrawn")
    elif record and record.outcome == "Granted" and not unless_served:
        hold = state.holds.get(record.token)
        if hold and hold.call == command.ended and _ends_with_call(state, hold, record):
            txn.expire_record(replace(record, outcome="Withdrawn"))
            txn.end_hold(hold, EventKind.RELEASED, reason="withdrawn", is_confirmed=True, is_unused=True)
    return Passed()


def _ends_with_call(state: State, hold: Hold, record: Record) -> bool:
    """Returns whether a hold is withdrawn if its grant could not be delivered.

    One that was re-entered is left alone, because its holder knows of it and may correct the count itself.
    """
    if not hold.session:
        return True
    return record.asked == GENERATED_DIGEST and hold.count == 1 and state.scalars.version >= SESSION_WITHDRAWALS


def renew(txn: Transaction, command: Renew) -> Outcome:
    state = txn.state
    hold = state.holds.get(command.token)
    if hold is None or hold.key.caller != command.caller or hold.stop:
        return NotHeld()
    if not hold.lease:
        return Refusal.NO_LEASE
    if hold.session:
        return Refusal.IN_SESSION
    if state.has_lapsed(hold.lease):
        return NotHeld()
    if command.finished and state.scalars.version >= SCHEDULES:
        state.put_hold(replace(hold, is_finished=True))
    if command.failure and hold.once and state.scalars.version >= FAILURES:
        attempts.fail(state, hold, command)
    lease = state.leases[hold.lease]
    deadline_ms = txn.now + command.ttl_ms
    if deadline_ms >= lease.deadline_ms:
        state.put_lease(replace(lease, deadline_ms=deadline_ms, ttl_ms=command.ttl_ms))
    return Renewed(state.remaining_ms(lease.id))


def ask(txn: Transaction, command: Ask) -> Outcome:
    """Marks a hold as asked for, unless it already is. If it has ended, this marks its possible successors."""
    hold = txn.state.holds.get(command.token)
    holds = [hold] if hold is not None else _possible_successors(txn.state, command)
    if txn.state.scalars.version >= LATE_RELEASES:
        holds = [hold for hold in holds if not txn.state.has_lapsed(hold.lease)]
    if not holds:
        return NotHeld()
    asked = Asked(command.reason, command.owner, command.caller, txn.now)
    for hold in holds:
        if hold.asked is None:
            txn.mark_asked(hold, asked)
    return HoldAsked(holds[0].asked or asked)


def _possible_successors(state: State, command: Ask) -> list[Hold]:
    """Returns the holds of the Ask's lock that have replaced the hold with its fencing token, or a newer one."""
    if not (command.name and command.token):
        return []
    locks = state.lock(command.name), *state.trees_above(command.name)
    tokens = {token for lock in locks for token in islice(reversed(lock.holders), SUCCESSORS_MAX)}
    return [state.holds[token] for token in sorted(tokens) if state.holds[token].replaces >= command.token]
