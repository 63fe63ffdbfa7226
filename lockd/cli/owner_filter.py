"""Owners are labels, by default user@host:pid of the process that holds the lock."""

import re

_WITH_PROCESS = re.compile(r"@.*:\d+$")


def without_process() -> str:
    """user@host: for what outlives the process that did it."""
    from lockd_client._rpc.calls import default_owner

    return default_owner().rpartition(":")[0]


def is_whole(asked: str) -> bool:
    """Whether no label but this one is meant."""
    return _WITH_PROCESS.search(asked) is not None


def is_of(owner: str, asked: str) -> bool:
    """asked: a whole label, or what it begins with (a user, or user@host), or @host; empty: any."""
    if not asked:
        return True
    if asked.startswith("@"):
        return f"{asked}:" in f"{owner}:"
    return owner == asked or owner.startswith((f"{asked}@", f"{asked}:"))
