"""Filters lists of locks by the prefixes that the caller may see, and by owner.

An owner is a free-form label. By default, it is user@host:pid of the process that holds the lock.
"""

import re
from typing import TYPE_CHECKING

from lockd.cli.output.terminal import print_stderr
from lockd.escape import escaped
from lockd.owners import owner_matches as owner_matches

if TYPE_CHECKING:
    from lockd_client import LockdClient

_WITH_PID = re.compile(r"@.*:\d+$")


def visible_prefixes(client: LockdClient, prefix: str) -> tuple[str, ...]:
    """Narrows a prefix to the parts of it that the caller's access token may see.

    If the token covers the whole prefix, the result is just that prefix. Otherwise it is the token's own prefixes that
    lie under it. If there are none, the prefix is returned unchanged, so that the node's refusal reaches the user.
    """
    allowed = client.status().prefixes
    if not allowed or prefix.startswith(allowed):
        return (prefix,)
    found = sorted(each for each in allowed if each.startswith(prefix))
    outermost = [each for each in found if not any(each != other and each.startswith(other) for other in found)]
    return tuple(outermost) or (prefix,)


def visible_prefixes_with_note(client: LockdClient, prefix: str) -> tuple[str, ...]:
    """Returns `visible_prefixes()`, and prints a note on stderr if they cover less than the user asked for."""
    visible = visible_prefixes(client, prefix)
    if visible != (prefix,):
        print_stderr(f"showing only the prefixes that your access token allows: {escaped(', '.join(visible))}")
    return visible


def user_at_host() -> str:
    """Returns user@host, the default owner for a lock that outlives the process that acquired it."""
    from lockd_client._rpc.calls import default_owner

    return default_owner().rpartition(":")[0]


def is_full_label(wanted: str) -> bool:
    """Returns whether an --owner filter includes a process ID, and so matches only one label."""
    return _WITH_PID.search(wanted) is not None
