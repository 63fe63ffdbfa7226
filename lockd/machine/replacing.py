"""Applies Convert and TakeOver, which end a hold and grant its successor in one step, with a new fencing token.

Neither command waits, and neither is undone once it is granted: releasing the new hold would take away a lock that the
caller still believes it has. The new hold therefore records no call that a node could withdraw, and Cancel reports
the grant instead of undoing it.
"""

from msgspec.structs import replace

from lockd.machine import blocking, overdue, wait_graph
from lockd.machine.commands import Convert, Request, Slots, TakeOver
from lockd.machine.dedup import look_up, record_conflict, record_grant, record_outcome, replay_final
from lockd.machine.outcomes import HoldBusy, NotHeld, Outcome, Refusal, SessionEnded
from lockd.machine.quotas import check_replacement
from lockd.machine.semaphores import check_bounds, record_too_few
from lockd.machine.state import State
from lockd.machine.tables import LATEST, Hold, Waiter
from lockd.machine.transaction import Transaction, granted
from lockd.machine.validation import check_lock_delay, check_ttl
from lockd.machine.wants import covers, slots_of


def convert(txn: Transaction, command: Convert) -> Outcome:
    """Changes what a hold covers. Only the wants that it does not cover yet can be blocked."""
    state, request = txn.state, command.request
    if (previous := look_up(txn, request)) is not None:
        return replay_final(txn, previous)
    old = _live_hold(state, command.token)
    if old is None or old.key.caller != request.key.caller:
        return record_outcome(txn, request, NotHeld())
    if old.once:
        return Refusal.HAS_KEY
    if old.count > 1:
        return record_outcome(txn, request, HoldBusy())
    if too_few := check_bounds(state, command.slots, old.slots):
        return record_too_few(txn, request, too_few)
    added, horizon = _additions(txn, command, old), LATEST
    overdue.end_blocking_holds(txn, added.wants, old.token)
    if blocking.is_blocked(state.locks, added.wants, added.slots, own=old.token):
        horizon = wait_graph.examine(txn, added, may_wait=False, converts=old).passes.get(added.key, LATEST)
        if blocking.is_blocked(state.locks, added.wants, added.slots, horizon, old.token):
            return record_conflict(txn, request, added, own=old.token)
    if refusal := check_replacement(txn, request, old, command.wants):
        return refusal
    chosen = blocking.choose_slots(state.locks, added.slots, horizon)
    slots = tuple(
        entry._replace(held=tuple(sorted(_held(old.slots, entry.name)[: entry.take] + _held(chosen, entry.name))))
        for entry in command.slots
    )
    return _replace(txn, request, old, replace(old, wants=command.wants, slots=slots), "converted")


def _additions(txn: Transaction, command: Convert, old: Hold) -> Waiter:
    """Returns a request for what the hold does not cover yet, in the form of a waiter that has just arrived."""
    missing = [slots._replace(take=slots.take - len(_held(old.slots, slots.name))) for slots in command.slots]
    return Waiter(
        arrival=txn.state.scalars.last_arrival + 1,
        key=command.request.key,
        wants=tuple(want for want in command.wants if not covers(old.wants, old.slots, want, command.slots)),
        slots=tuple(slots for slots in missing if slots.take > 0),
        session=old.session,
        agent=old.agent,
        global_agent=old.global_agent,
        ttl_ms=0,
        until_ms=txn.now,
        lock_delay_ms=old.lock_delay_ms,
        owner=old.owner,
        reason=old.reason,
        metadata=old.metadata,
        since_ms=txn.now,
        call=command.call,
        attempt=1,
        parked_ms=txn.now,
    )


def _held(slots: tuple[Slots, ...], name: str) -> tuple[int, ...]:
    entry = slots_of(slots, name)
    return entry.held if entry else ()


def validate_take_over(command: TakeOver) -> str:
    """Returns the reason why a TakeOver must not enter the log, or an empty string if it is valid."""
    if bool(command.ttl_ms) == bool(command.session):
        return "ttl_ms, session: exactly one must be set"
    return check_ttl(command.ttl_ms) or check_lock_delay(command.lock_delay_ms)


def take_over(txn: Transaction, command: TakeOver) -> Outcome:
    """Moves a hold to a new holder and a new lease. Its locks and slot numbers stay the same."""
    state, request = txn.state, command.request
    if (previous := look_up(txn, request)) is not None:
        return replay_final(txn, previous)
    caller = request.key.caller
    if command.session and state.session(command.session, caller) is None:
        return record_outcome(txn, request, SessionEnded())
    old = _live_hold(state, command.token)
    if old is None or not (caller == old.key.caller or (old.heir and caller == old.heir)):
        return record_outcome(txn, request, NotHeld())
    if old.in_use and not (command.by_holder and caller == old.key.caller):
        return record_outcome(txn, request, NotHeld())
    if old.count > 1:
        return record_outcome(txn, request, HoldBusy())
    if refusal := check_replacement(txn, request, old, old.wants):
        return refusal
    new = replace(
        old,
        lease=command.session or txn.new_lease(command.ttl_ms),
        session=command.session,
        agent=command.agent,
        owner=command.owner,
        reason=command.reason,
        metadata=command.metadata,
        lock_delay_ms=command.lock_delay_ms,
        heir=command.heir,
        in_use=command.in_use,
        global_agent=command.global_agent,
    )
    return _replace(txn, request, old, new, "taken over")


def _live_hold(state: State, token: int) -> Hold | None:
    """Returns the hold with this fencing token, unless its holder must stop or its lease has lapsed."""
    hold = state.holds.get(token)
    return None if hold is None or hold.stop or state.has_lapsed(hold.lease) else hold


def _replace(txn: Transaction, request: Request, old: Hold, new: Hold, reason: str) -> Outcome:
    hold = txn.replace_hold(old, replace(new, key=request.key, call=None, by_name=False), reason)
    return record_grant(txn, request, granted(txn.state, hold), is_replacement=True)
