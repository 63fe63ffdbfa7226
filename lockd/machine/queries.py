"""Answers the read-only commands about locks. They can also run on a lagging replica, and then return stale data."""

from collections.abc import Iterator
from itertools import islice

from lockd.machine.commands import CheckToken, Get, IsLocked, ListHolds, Mode
from lockd.machine.constants import HOLDERS_REPORTED_MAX, NAMES_PER_PAGE
from lockd.machine.outcomes import Holder, HoldPage, LockState, TokenState, WaiterInfo
from lockd.machine.state import State
from lockd.machine.tables import Waiter
from lockd.machine.transaction import holder, holders


def is_locked(state: State, command: IsLocked) -> LockState:
    return _lock_state(state, command.name, holders_max=HOLDERS_REPORTED_MAX, waiters_max=0)


def get(state: State, command: Get) -> LockState:
    return _lock_state(state, command.name, holders_max=command.limit, waiters_max=command.limit)


def _lock_state(state: State, name: str, *, holders_max: int, waiters_max: int) -> LockState:
    lock = state.lock(name)
    return LockState(
        holders=tuple(holders(state, name, holders_max)),
        waiters=tuple(_waiters(state, name, waiters_max)),
        holders_count=len(lock.holders),
        waiters_count=len(lock.queue),
        delayed_until_ms=lock.delayed_until_ms,
    )


def list_holds(state: State, command: ListHolds) -> HoldPage:
    """Returns one page of holds, and optionally of waiters, in order of lock name.

    A lock is never split across pages, so a page may exceed its limit by the holds and waiters of its last lock (at
    most `limit` of each).
    """
    if command.token:
        return _names_of_hold(state, command)
    found: list[Holder] = []
    waiting: list[WaiterInfo] = []
    last = ""
    for scanned, name in enumerate(state.names_after(command.prefix, command.after)):
        if len(found) + len(waiting) >= command.limit or scanned == NAMES_PER_PAGE:
            return HoldPage(tuple(found), tuple(waiting), next=last)
        found += _matching_holders(state, command, name)
        if command.with_waiters:
            waiting += _matching_waiters(state, command, name)
        last = name
    return HoldPage(tuple(found), tuple(waiting))


def _names_of_hold(state: State, command: ListHolds) -> HoldPage:
    """Lists the locks of the hold with the requested fencing token, of which there are at most NAMES_PER_REQUEST_MAX.

    They are all on one page, because `next` could reveal a name that the caller may not see.
    """
    hold = state.holds.get(command.token)
    if hold is None:
        return HoldPage(())
    wants = [want for want in hold.wants if want.name.startswith(command.prefix) and want.name > command.after]
    found = [holder(state, hold, name, mode) for name, mode in sorted(wants) if _matches(command, hold.owner, mode)]
    return HoldPage(tuple(found))


def _matching_holders(state: State, command: ListHolds, name: str) -> list[Holder]:
    held = [(state.holds[token], mode) for token, mode in state.lock(name).holders.items()]
    found = [(hold, mode) for hold, mode in held if _matches(command, hold.owner, mode)]
    return [holder(state, hold, name, mode) for hold, mode in found[: command.limit]]


def _matching_waiters(state: State, command: ListHolds, name: str) -> list[WaiterInfo]:
    found: list[WaiterInfo] = []
    lock = state.lock(name)
    for position, key in enumerate(lock.queue):
        if len(found) == command.limit:
            break
        waiter = state.waiters[key]
        mode = Mode.EXCLUSIVE if key in lock.exclusives else Mode.SHARED
        if _matches(command, waiter.owner, mode):
            found.append(_waiting(waiter, name, position))
    return found


def _matches(command: ListHolds, owner: str, mode: Mode) -> bool:
    return command.owner in ("", owner) and command.mode in (None, mode)


def check_token(state: State, command: CheckToken) -> TokenState:
    is_current = command.token in state.lock(command.name).holders
    return TokenState(is_current, tuple(holders(state, command.name, HOLDERS_REPORTED_MAX)))


def _waiters(state: State, name: str, limit: int) -> Iterator[WaiterInfo]:
    for position, key in enumerate(islice(state.lock(name).queue, limit)):
        yield _waiting(state.waiters[key], name, position)


def _waiting(waiter: Waiter, name: str, position: int) -> WaiterInfo:
    mode = next(want.mode for want in waiter.wants if want.name == name)
    return WaiterInfo(
        name=name,
        mode=mode,
        position=position,
        owner=waiter.owner,
        session=waiter.session,
        agent=waiter.agent,
        since_ms=waiter.since_ms,
        until_ms=waiter.until_ms,
        reason=waiter.reason,
        metadata=waiter.metadata,
        identity=waiter.key.caller,
    )
