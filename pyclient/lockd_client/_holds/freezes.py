"""Implements freezing and thawing a prefix. A freeze is an exclusive tree lock with a reason and no lease."""

import math
from contextlib import suppress
from datetime import timedelta
from typing import Any

from lockd_client._arguments import invalid, time_limit
from lockd_client._holds.lock_items import checked_tree
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._holds.lock_state import LockState
from lockd_client._holds.session_state import Driver
from lockd_client._rpc import calls
from lockd_client._rpc.calls import Call, Flow
from lockd_client.clock import now
from lockd_client.errors import LimitReached, PermissionDenied
from lockd_client.values import Holder, LockInfo, Mode, Tree, UnlockAnswer

Undo = list[Call[Any]]


def freeze(
    driver: Driver, agent: str, prefix: str, reason: str, wait: float | timedelta | None, owner: str | None, undo: Undo
) -> Flow[int]:
    """Freezes a prefix and returns the fencing token. The client keeps no record of the hold.

    It appends the call that ends the freeze to `undo`, for a caller that is interrupted before it returns.
    """
    spec = LockSpec(
        names=(checked_tree(Tree(prefix), "prefix"),), ttl=0, owner=owner, reason=reason, aliases={"name": "prefix"}
    )
    if not reason:
        raise invalid("reason", "must not be empty, because it tells the callers who are blocked why")
    state = LockState(driver, spec, auto_renew=False, signal=lambda _is_inherited: None)
    yield from state.acquire(agent, now() + time_limit(wait, "wait"), must_succeed=True)
    undo.append(calls.unlock(state.token).issued_at(now()))
    return state.disown()


def thaw(prefix: str, force: bool, owner: str | None) -> Flow[Holder | None]:
    """Ends the freeze of exactly this prefix, and returns its hold. Raises PermissionDenied if it is another's."""
    checked_tree(Tree(prefix), "prefix")
    lock: LockInfo = yield calls.get(prefix, 1)  # An exclusive tree lock is the only holder.
    for holder in lock.holders:
        if holder.tree == prefix and _is_freeze(holder):
            label = calls.default_owner() if owner is None else owner
            forced = calls.unlock(holder.token, force=True, reason="thawed", owner=label)
            if (yield forced if force else calls.unlock(holder.token)):
                return holder
            if (yield calls.check_token(prefix, holder.token)):  # Nodes answer NOT_HELD for another identity's hold.
                raise PermissionDenied(
                    f"The prefix {prefix!r} was frozen by {holder.identity or 'another identity'}. "
                    "An admin can thaw it by force."
                )
    return None


def break_hold(token: int, reason: str, owner: str | None, stop_within: float | timedelta) -> Flow[UnlockAnswer]:
    """Ends any hold by force. A wait without a limit is left out for a freeze, which has no holder to end that wait."""
    label = calls.default_owner() if owner is None else owner
    call = calls.unlock(token, force=True, reason=reason, owner=label, stop_within=stop_within)
    if stop_within == math.inf and token:
        with suppress(LimitReached, PermissionDenied):  # A caller that cannot read the hold may still break it.
            page = yield calls.page("", "", token=token)
            if any(holder.tree and _is_freeze(holder) for holder in page.holders):
                call = calls.unlock(token, force=True, reason=reason, owner=label)
    answer: UnlockAnswer = yield call
    return answer


def _is_freeze(holder: Holder) -> bool:
    has_lease = holder.ttl or holder.session_id
    return holder.mode is Mode.EXCLUSIVE and holder.names == 1 and bool(holder.reason) and not has_lease
