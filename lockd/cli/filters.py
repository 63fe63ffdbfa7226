"""What a caller may see whose token is for some names alone."""

import re
from typing import TYPE_CHECKING

import click

from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient

_WITH_PROCESS = re.compile(r"@.*:\d+$")


def own_prefixes(client: "LockdClient", prefix: str) -> tuple[str, ...]:
    """In the place of `prefix`: it alone, where the caller may see all names that begin so; else those prefixes of
    theirs that begin so. Where there are none it is `prefix`, and the node's refusal is the answer.
    """
    own = client.status().prefixes
    if not own or prefix.startswith(own):
        return (prefix,)
    found = sorted(each for each in own if each.startswith(prefix))
    whole = [each for each in found if not any(each != other and each.startswith(other) for other in found)]
    return tuple(whole) or (prefix,)


def seen_prefixes(client: "LockdClient", prefix: str) -> tuple[str, ...]:
    """The same, with a word on stderr where it is not all that was asked for."""
    seen = own_prefixes(client, prefix)
    if seen != (prefix,):
        click.echo(f"showing only the prefixes that your access token allows: {escaped(', '.join(seen))}", err=True)
    return seen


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
