"""Interprets locks as elections: the exclusive holder of a lock is the leader, and publishes a value in
its metadata.
"""

from lockd_client.values import Event, Leader, LockInfo, Mode

VALUE = "value"
"""The metadata key under which a leader publishes its value."""


def leader_in(info: LockInfo) -> Leader | None:
    """Returns the leader of an election, or None if its lock is free, shared or held only through a tree lock."""
    for holder in info.holders:
        if holder.mode is Mode.EXCLUSIVE and not holder.tree:
            return Leader(value=holder.metadata.get(VALUE, ""), token=holder.token, owner=holder.owner, age=holder.age)
    return None


def concerns(event: Event, name: str) -> bool:
    """Returns whether an event involves the lock with exactly this name, or a tree lock that covers it."""
    return any(name == of for of, _ in event.wants) or name.startswith(event.trees)
