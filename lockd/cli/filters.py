"""Filters lists of locks by the prefixes that the caller may see, and by owner.

An owner is a free-form label. By default, it is user@host:pid of the process that holds the lock.
"""

import re
from typing import TYPE_CHECKING

import click

from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient

_WITH_PROCESS = re.compile(r"@.*:\d+$")


def own_prefixes(client: "LockdClient", prefix: str) -> tuple[str, ...]:
    """Narrows a prefix to the parts of it that the caller's access token may see.

    If the token covers the whole prefix, the result is just that prefix. Otherwise it is the token's own prefixes that
    lie under it. If there are none, the prefix is returned unchanged, so that the node's refusal reaches the user.
    """
    own = client.status().prefixes
    if not own or prefix.startswith(own):
        return (prefix,)
    found = sorted(each for each in own if each.startswith(prefix))
    whole = [each for each in found if not any(each != other and each.startswith(other) for other in found)]
    return tuple(whole) or (prefix,)


def seen_prefixes(client: "LockdClient", prefix: str) -> tuple[str, ...]:
    """Returns `visible_prefixes()`, and prints a note on stderr if they cover less than the user asked for."""
    seen = own_prefixes(client, prefix)
    if seen != (prefix,):
        click.echo(f"showing only the prefixes that your access token allows: {escaped(', '.join(seen))}", err=True)
    return seen


def without_process() -> str:
    """Returns user@host, the default owner for a lock that outlives the process that acquired it."""
    from lockd_client._rpc.calls import default_owner

    return default_owner().rpartition(":")[0]


def is_whole(asked: str) -> bool:
    """Returns whether an --owner filter includes a process ID, and so matches only one label."""
    return _WITH_PROCESS.search(asked) is not None


def is_of(owner: str, asked: str) -> bool:
    """Returns whether an owner label matches an --owner filter.

    The filter is a full label, a user, user@host or @host. An empty filter matches every owner.
    """
    if not asked:
        return True
    if asked.startswith("@"):
        return f"{asked}:" in f"{owner}:"
    return owner == asked or owner.startswith((f"{asked}@", f"{asked}:"))
