"""Describes locks, their holders and their waiters, as sentences and as JSON."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

from lockd.cli.output.hints import command_line
from lockd.cli.output.text import counted, duration
from lockd.escape import escaped
from lockd.run.descriptions import describe_asker

if TYPE_CHECKING:
    from lockd_client import Holder, LockInfo

HOLDERS_SHOWN = 5
"""A message lists at most this many holders of one lock."""

RENEWED_S = 0.2
"""A lease counts as renewed if it started at least this long after the grant."""

SHARED = "SHARED"
"""The value of `lockd_client.Mode.SHARED`. Importing that would slow the start of commands that use no client."""


def describe_holder(holder: Holder) -> str:
    """Returns a line that says who holds a lock, for how long, until when and why."""
    parts = [f"token {holder.token}", _describe_expiry(holder)]
    if holder.identity:
        parts.append(f"identity {escaped(holder.identity)}")
    if holder.names > 1:
        parts.append(f"one of {holder.names} locks")
    if holder.key:
        parts.append(f"key {escaped(holder.key)}, attempt {holder.attempt}")
    if holder.reason:
        parts.append(f"reason: {escaped(holder.reason)}")
    by = f" by {escaped(holder.owner)}" if holder.owner else ""
    return f"{_describe_held(holder)}{by} for {duration(holder.age)}: {', '.join(parts)}"


def describe_owner(owner: str) -> str:
    """Returns an owner for use in a sentence. Callers of the gRPC and HTTP APIs need not name one."""
    return escaped(owner) or "an unnamed owner"


def _describe_held(holder: Holder) -> str:
    """Returns the start of a sentence about what a holder holds, such as `db/main is held shared`."""
    name = escaped(holder.name)
    if holder.held_slots:
        return f"{describe_slots(holder.held_slots)} of {name} {'are' if len(holder.held_slots) > 1 else 'is'} held"
    if is_freeze(holder):
        state = "frozen"
    elif holder.mode == SHARED:
        state = "held shared"
    else:
        state = "held"
    if not holder.tree:
        return f"{name} is {state}"
    tree = f"the tree {escaped(holder.tree)}"
    return f"{tree} is {state}" if holder.name == holder.tree else f"{name} is in {tree}, which is {state}"


def describe_hold(holder: Holder) -> list[str]:
    """Returns the line of `describe_holder()`, and more if someone has asked for the lock or is breaking it."""
    asked, stopping = holder.asked, holder.stopping
    more = [f"  asked for {duration(asked.age)} ago by {describe_asker(asked)}"] if asked else []
    if stopping:
        more.append(f"  told to stop {duration(stopping.age)} ago by {describe_asker(stopping)}")
    return [describe_holder(holder), *more]


def describe_slots(numbers: Sequence[int]) -> str:
    """Formats slot numbers, as in `slot 2`, `slots 0,3` or `slots 0-5,7`."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and runs[-1][-1] == number - 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    listed = ",".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs)
    return f"slot{'s' if len(numbers) > 1 else ''} {listed}"


def describe_mode(mode: str, *, is_tree: bool = False, held_slots: Sequence[int] = (), take: int = 0) -> str:
    """Names a mode, as in `shared`, `exclusive tree`, `slots 0,3` for a holder, or `2 slots` for a waiter."""
    if held_slots:
        return describe_slots(held_slots)
    return counted(take, "slot") if take else f"{mode.lower()}{' tree' if is_tree else ''}"


def is_freeze(holder: Holder) -> bool:
    """Returns whether a hold is a freeze, which is a single exclusive tree lock with a reason and no lease."""
    has_lease = holder.ttl or holder.session_id
    return bool(holder.tree and holder.mode != SHARED and holder.names == 1 and holder.reason and not has_lease)


def _describe_expiry(holder: Holder) -> str:
    if not holder.ttl:
        return "no TTL"
    remain = f"expires in {duration(holder.lease_remaining)}"
    return f"{remain} unless its session is kept alive" if holder.session_id else remain


def describe_lease(holder: Holder) -> str:
    """Returns a line that gives a holder's TTL and the time of its last renewal."""
    since = max(0.0, holder.ttl - holder.lease_remaining)
    if not holder.ttl:
        return "it never expires, even if its holder dies"
    if holder.age - since < RENEWED_S:
        return f"TTL {duration(holder.ttl)}, never renewed"
    return f"TTL {duration(holder.ttl)}, renewed {duration(since)} ago"


def describe_usage(info: LockInfo) -> str:
    """Summarises a semaphore, as in `6 of 8 slots held, 2 reserved`. Returns an empty string for any other lock."""
    from lockd_client._rpc.explain import usable_slots

    usable = usable_slots(info)
    slots = info.size or usable
    if not slots and not info.slots_held:
        return ""
    held = f"{info.slots_held} of {counted(slots, 'slot')}" if slots else counted(info.slots_held, "slot")
    limited = f" (its callers use at most {usable})" if usable < slots else ""
    return f"{held} held{limited}" + (f", {info.slots_reserved} reserved" if info.slots_reserved else "")


def describe_blockers(info: LockInfo, *, is_tree: bool = False, with_leases: bool = False) -> list[str]:
    """Returns lines that describe a lock's holders, lock delay and number of waiters. A free lock has none.

    `is_tree` means that the holders include those of other names that begin with this one.
    """
    usage = "" if is_free(info) else describe_usage(info)
    lines = [f"{escaped(info.name)} has {usage}"] if usage else []
    for holder in info.holders[:HOLDERS_SHOWN]:
        first, *rest = describe_hold(holder)
        lines += [first, *([f"  {describe_lease(holder)}"] if with_leases else []), *rest]
    more = info.holders_count - len(info.holders[:HOLDERS_SHOWN])
    if more > 0:
        command = command_line("list" if is_tree else "info", info.name)
        lines.append(f"{escaped(info.name)} is held by {more} more: {command}")
    if info.delayed_until_ms:
        lines.append(f"{escaped(info.name)} is blocked by a lock delay for another {duration(delay_remaining(info))}")
    if info.waiters_count:
        lines.append(f"{escaped(info.name)} has {counted(info.waiters_count, 'waiter')}")
    return lines


def delay_remaining(info: LockInfo) -> float:
    """Returns the seconds that remain of a lock's lock delay, or 0 if it has none."""
    return max(0, info.delayed_until_ms - info.clock_ms) / 1000


def is_free(info: LockInfo) -> bool:
    """Returns whether a lock has no holders, no waiters and no lock delay."""
    return not (info.holders_count or info.waiters_count or info.delayed_until_ms)


def summarise_lock(info: LockInfo) -> str:
    """Returns a one-line summary of a lock, such as `db/main: held, 2 waiters`."""
    parts = []
    usage = describe_usage(info)
    if info.slots_held:
        parts.append(usage)
    elif info.holders_count:
        shared = info.holders[0].mode == SHARED
        parts.append(f"held shared by {info.holders_count}" if shared else "held")
    else:
        parts.append("free" if is_free(info) else "not held")
    if usage and not info.slots_held:
        parts.append(usage)
    parts.append(counted(info.waiters_count, "waiter") if info.waiters_count else "no waiters")
    if info.delayed_until_ms:
        parts.append(f"lock delay for another {duration(delay_remaining(info))}")
    return f"{escaped(info.name)}: {', '.join(parts)}"


# ---- JSON, whose fields are those of lockd_client's dataclasses


def info_json(info: LockInfo) -> dict[str, object]:
    return {**asdict(info), "is_free": is_free(info), "delay_remaining": delay_remaining(info)}
