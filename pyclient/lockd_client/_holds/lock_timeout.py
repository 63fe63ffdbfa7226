"""Builds the LockTimeout error that says who holds a lock.

The node's response to the failed request already lists the holders, so this needs no further call.
"""

from collections.abc import Sequence

from lockd_client.errors import LockTimeout
from lockd_client.values import Holder, LockAnswer

BENEATH_MAX = 5
"""The message for a tree lock names this many holders beneath it, besides the first."""


def lock_timeout(names: Sequence[tuple[str, bool]], answer: LockAnswer | None, cause: str = "") -> LockTimeout:
    """Returns the error for a lock that was not acquired. Without a node's `answer`, `cause` may say why."""
    subject = f"Lock{'s' if len(names) > 1 else ''} {', '.join(repr(name) for name, _ in names)}".rstrip()
    state = f"could not be acquired in time{cause and f': {cause}'}"
    if answer is None:
        return LockTimeout(f"{subject} {state}.")
    if answer.holders:
        first = answer.holders[0]
        subject = f"Lock {first.name!r}"
        reason = f" ({first.reason})" if first.reason else ""
        state = f"is held by {first.owner or 'an unnamed owner'}{reason} for {_duration(first.age)}"
        same = [holder for holder in answer.holders if holder.name == first.name]
        if first.tree:
            state += f", through the tree lock {first.tree!r}"
        if first.held_slots and len(same) > 1:
            state += f", which has {len(first.held_slots)} of its slots, and by others"
        elif first.held_slots:
            state += f", which has {len(first.held_slots)} of its slots"
        elif len(same) > 1:
            state += ", and shared with others"
        if first.name not in dict(names):  # The request is for a tree, and these are the holders beneath it.
            state += _others_beneath([holder for holder in answer.holders if holder.name != first.name])
    elif answer.delayed_until_ms > answer.clock_ms:
        state += f": a lock delay ends in {_duration((answer.delayed_until_ms - answer.clock_ms) / 1000)}"
    waiting = f"; {answer.waiters} waiting" if answer.waiters else ""
    return LockTimeout(f"{subject} {state}{waiting}.", holders=answer.holders, waiters=answer.waiters)


def _others_beneath(holders: Sequence[Holder]) -> str:
    named = [f"{holder.name!r} by {holder.owner or 'an unnamed owner'}" for holder in holders[:BENEATH_MAX]]
    more = ", and more" if len(holders) > BENEATH_MAX else ""
    return f"; also held: {', '.join(named)}{more}" if named else ""


def _duration(seconds: float) -> str:
    """Formats a duration with its two largest units, as in `45s`, `2m05s` or `3h20m`."""
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes}m{rest:02}s" if minutes else f"{rest}s"
    return f"{minutes // 60}h{minutes % 60:02}m"
