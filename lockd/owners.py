"""Matches owner labels, which by default are user@host:pid, against the filters that users type."""


def owner_matches(owner: str, wanted: str) -> bool:
    """Returns whether an owner label matches an --owner filter.

    The filter is a full label, a user, user@host or @host. An empty filter matches every owner.
    """
    if not wanted:
        return True
    if wanted.startswith("@"):
        return f"{wanted}:" in f"{owner}:"
    return owner == wanted or owner.startswith((f"{wanted}@", f"{wanted}:"))
