"""Describes locks, their holders and their waiters, as sentences and as JSON."""

import json
from collections.abc import Iterable
from dataclasses import asdict
from typing import TYPE_CHECKING

from lockd.cli.output.hints import command_line
from lockd.cli.output.text import counted, duration, since
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockInfo, Waiter

HOLDERS_SHOWN = 5
"""A message lists at most this many holders of one lock."""

MINUTE_S = 60.0
"""A hold that is at least this old is shown with the time of day at which it began."""

RENEWED_S = 0.2
"""A lease counts as renewed if it started at least this long after the grant."""

SHARED = "SHARED"
"""The value of `lockd_client.Mode.SHARED`. Importing that would load gRPC."""


def describe_holder(holder: "Holder") -> str:
    """Returns a line that says who holds a lock, for how long, until when and why."""
    shared = " shared" if holder.mode == SHARED else ""
    age = duration(holder.age) + (f" (since {since(holder.age)})" if holder.age >= MINUTE_S else "")
    parts = [f"token {holder.token}", _describe_expiry(holder)]
    if holder.identity:
        parts.append(f"identity {escaped(holder.identity)}")
    if holder.names > 1:
        parts.append(f"one of {holder.names} locks")
    if holder.reason:
        parts.append(f"reason: {escaped(holder.reason)}")
    return f"{escaped(holder.name)} is held{shared} by {escaped(holder.owner)} for {age}: {', '.join(parts)}"


def _describe_expiry(holder: "Holder") -> str:
    if not holder.ttl:
        return "no TTL"
    remain = f"expires in {duration(holder.lease_remaining)}"
    return f"{remain} unless its session is kept alive" if holder.session_id else remain


def describe_lease(holder: "Holder") -> str:
    """Returns a line that gives a holder's TTL and the time of its last renewal."""
    since = max(0.0, holder.ttl - holder.lease_remaining)
    if not holder.ttl:
        return "it never expires, even if its holder dies"
    if holder.age - since < RENEWED_S:
        return f"TTL {duration(holder.ttl)}, never renewed"
    return f"TTL {duration(holder.ttl)}, renewed {duration(since)} ago"


def describe_blockers(info: "LockInfo") -> list[str]:
    """Returns lines that describe a lock's holders, lock delay and number of waiters. A free lock has none."""
    lines = [describe_holder(holder) for holder in info.holders[:HOLDERS_SHOWN]]
    more = info.holders_count - len(lines)
    if more > 0:
        lines.append(f"{escaped(info.name)} is held by {more} more: {command_line('info', info.name)}")
    if info.delayed_until_ms:
        lines.append(f"{escaped(info.name)} is blocked by a lock delay for another {duration(delay_remaining(info))}")
    if info.waiters_count:
        lines.append(f"{escaped(info.name)} has {counted(info.waiters_count, 'waiter')}")
    return lines


def delay_remaining(info: "LockInfo") -> float:
    """Returns the seconds that remain of a lock's lock delay, or 0 if it has none."""
    return max(0, info.delayed_until_ms - info.clock_ms) / 1000


def is_free(info: "LockInfo") -> bool:
    """Returns whether a lock has no holders, no waiters and no lock delay."""
    return not (info.holders_count or info.waiters_count or info.delayed_until_ms)


def summarise_lock(info: "LockInfo") -> str:
    """Returns a one-line summary of a lock, such as `db/main: held, 2 waiters`."""
    parts = []
    if info.holders_count:
        shared = info.holders[0].mode == SHARED
        parts.append(f"held shared by {info.holders_count}" if shared else "held")
    else:
        parts.append("free" if is_free(info) else "not held")
    parts.append(counted(info.waiters_count, "waiter") if info.waiters_count else "no waiters")
    if info.delayed_until_ms:
        parts.append(f"lock delay for another {duration(delay_remaining(info))}")
    return f"{escaped(info.name)}: {', '.join(parts)}"


# ---- JSON, whose fields are those of lockd_client's dataclasses


def as_json(content: object) -> str:
    """Serialises a value as one line of ASCII JSON, so that a lock name cannot send control codes to a terminal."""
    return json.dumps(content)


def all_json(values: "Iterable[Holder | Waiter]") -> list[dict[str, object]]:
    return [asdict(value) for value in values]


def info_json(info: "LockInfo") -> dict[str, object]:
    return {**asdict(info), "is_free": is_free(info), "delay_remaining": delay_remaining(info)}
