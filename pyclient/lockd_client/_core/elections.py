"""Interprets locks as elections: the exclusive holder of a lock is the leader, and publishes a value in
its metadata.
"""

from lockd_client.values import Event, Holder, Leader, LockInfo, Mode

VALUE = "value"
"""The metadata key under which a leader publishes its value."""


def leader_of(holder: Holder) -> Leader:
    return Leader(
        value=holder.metadata.get(VALUE, ""),
        token=holder.token,
        owner=holder.owner,
        age=holder.age,
    )


def leader_in(info: LockInfo) -> Leader | None:
    """Returns the leader of an election, or None if its lock is free or held in shared mode."""
    return next((leader_of(holder) for holder in info.holders if holder.mode is Mode.EXCLUSIVE), None)


def concerns(event: Event, name: str) -> bool:
    """Returns whether an event involves the lock with exactly this name."""
    return any(name == of for of, _ in event.wants)
